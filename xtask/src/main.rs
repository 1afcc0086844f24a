//! `cargo xtask`: tests, benchmarks and release builds. Exit codes: 0 success, 1 failure, 2 usage
//! error.

mod bench;
mod binaries;
mod dist;
mod extended_tests;
mod fuzz;
mod manual;
mod mutants;
mod pictures;
mod project;
mod release;
mod report;
mod test;
mod test_agents;
mod test_hooks;
mod tidy;
mod tools;
mod watchdog;

use std::io;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use project::Project;

/// Test, benchmark and release commands for this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(flatten)]
    project: project::Options,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the test tiers and print the number of tests in each.
    Test(test::Options),
    /// Run the benchmarks and write docs/benchmarks.md.
    Bench(bench::Options),
    /// Run the extended tests in resumable parts.
    Prove(extended_tests::Options),
    /// Build the release files: binaries, Debian packages and tarballs of both agents, and an
    /// archive of the tools.
    Dist(dist::Options),
    /// Build pbx-agent in several versions with a test key, for
    /// `loadgen run --builds target/test-agents`.
    TestAgents(test_agents::Options),
    /// Build DIR/pbx-agent, which trusts the portal of the node that `mock-portal node DIR` has
    /// prepared.
    TrialAgent(test_agents::TrialOptions),
    /// Regenerate the command reference, build the manual in target/manual and check its links.
    Manual(manual::Options),
    /// Regenerate the pictures of the dashboard and the report in docs/pictures.
    Pictures(pictures::Options),
    /// Check the invariants of ARCHITECTURE.md, and the links, paths and rule IDs in the
    /// documentation.
    Tidy,
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> Result<()> {
    let project = Project::find(cli.project)?;
    match cli.command {
        Command::Test(options) => test::run(&project, &options, &mut io::stdout()),
        Command::Bench(options) => bench::run(&project, &options, &mut io::stdout()),
        Command::Prove(options) => extended_tests::run(&project, &options, &mut io::stdout()),
        Command::Dist(options) => dist::run(&project, &options, &mut io::stdout()),
        Command::TestAgents(options) => test_agents::run(&project, &options, &mut io::stdout()),
        Command::TrialAgent(options) => {
            test_agents::build_trial(&project, &options, &mut io::stdout())
        }
        Command::Manual(options) => manual::run(&project, &options, &mut io::stdout()),
        Command::Pictures(options) => pictures::run(&project, &options, &mut io::stdout()),
        Command::Tidy => tidy::run(&project.root, &mut io::stdout()).map(drop),
    }
}
