//! `pbx-release`: creates, signs and verifies release manifests without a network. Results go to
//! stdout, and only `keygen` writes a file.

mod artifact;
mod input;
mod keys;
mod manifest;
mod sign;
mod verify;
mod wire;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use clap::{CommandFactory as _, Parser, Subcommand};
use command_line::StdoutError;
use protocol::sign::SigningPublicKey;

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;

/// Create, sign and verify the release manifests of pbx-agent, offline.
#[derive(Debug, Parser)]
#[command(name = "pbx-release", version = env!("BUILD_VERSION"), after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  key=$(pbx-release keygen release.pem)
  pbx-release manifest 2027.1.1 --floor 1 --base-url https://example.com/files > manifest.json
  pbx-release sign manifest.json --key release.pem > signed.json
  pbx-release verify signed.json --key $key --files target/dist

An input file named - is stdin.

Exit codes:
  0  done
  1  failed, or an agent would reject the release
  2  wrong usage";

#[derive(Debug, Subcommand)]
enum Command {
    /// Write a new Ed25519 private key, and print its public key for PBX_RELEASE_KEYS.
    Keygen {
        /// The PKCS#8 PEM file to create, with mode 0600. It must not exist.
        file: PathBuf,
    },
    /// Print the public key of a key file for PBX_RELEASE_KEYS.
    PublicKey {
        /// A private or public key in PEM or DER.
        file: PathBuf,
    },
    /// Print an unsigned manifest for agent binaries, images and add-ons.
    Manifest(Box<manifest::Options>),
    /// Print a signed manifest, or add a signature to one.
    Sign(sign::Options),
    /// Apply the agent's checks to a signed manifest, and render its add-ons.
    Verify(verify::Options),
    /// Print a shell completion script.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    Man,
}

fn main() -> ExitCode {
    // Any later error message could repeat the argument.
    if std::env::args_os().any(|it| keys::contains_private_key(&it.to_string_lossy())) {
        report(
            "an argument contains a private key, which other users can see; pass a file, or - for stdin",
        );
        return ExitCode::from(EXIT_USAGE);
    }
    match command_line::parse(EXIT_FAILED).map(run) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            report(&format!("{error:#}"));
            ExitCode::from(EXIT_FAILED)
        }
        Err(exit) => exit,
    }
}

fn run(cli: Cli) -> Result<()> {
    match cli.command {
        Command::Keygen { file } => print_key(keys::generate(&file)?),
        Command::PublicKey { file } => print_key(keys::read_public(&file)?.public()),
        Command::Manifest(options) => manifest::run(&options),
        Command::Sign(options) => sign::run(&options),
        Command::Verify(options) => verify::run(&options),
        Command::Completions { shell } => print(&command_line::completions(shell, Cli::command())),
        Command::Man => print(&command_line::page(Cli::command())),
    }
}

fn print_key(key: SigningPublicKey) -> Result<()> {
    report(&format!("key ID {}", key.key_id()));
    print(format!("{key}\n").as_bytes())
}

fn print(bytes: &[u8]) -> Result<()> {
    command_line::print(bytes).map_err(|error| anyhow!("{}", StdoutError(&error)))
}

/// Writes one line to stderr.
fn report(message: &str) {
    let text = protocol::text::printable(&message.replace('\n', " "));
    // If stderr is closed, the message cannot be reported anywhere.
    let _ = writeln!(std::io::stderr(), "pbx-release: {text}");
}
