//! `cargo xtask`: tests, benchmarks and release builds. Exit codes: 0 success, 1 failure, 2 usage error.

mod bench;
mod dist;
mod fuzz;
mod mutants;
mod page;
mod pictures;
mod programs;
mod project;
mod prove;
mod release;
mod test;
mod tidy;
mod tools;

use std::io;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use project::Project;

/// The project's own chores.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(flatten)]
    project: project::Options,
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Debug, Subcommand)]
enum Chore {
    /// Run every tier of tests and say for each how many there were.
    Test(test::Options),
    /// Measure what the product costs and write docs/benchmarks.md.
    Bench(bench::Options),
    /// Run what takes longer than the tests may, part by part, and write docs/proofs.md.
    Prove(prove::Options),
    /// Build the release files: Debian packages and tarballs of both agents, and an archive of loadgen and mock-portal.
    Dist(dist::Options),
    /// Draw the pictures in the README anew.
    Pictures,
    /// Check the invariants of ARCHITECTURE.md and the promises of the documents.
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
    match cli.chore {
        Chore::Test(options) => test::run(&project, &options, &mut io::stdout()),
        Chore::Bench(options) => bench::run(&project, &options, &mut io::stdout()),
        Chore::Prove(options) => prove::run(&project, &options, &mut io::stdout()),
        Chore::Dist(options) => dist::run(&project, &options, &mut io::stdout()),
        Chore::Pictures => pictures::run(&project, &mut io::stdout()),
        Chore::Tidy => tidy::run(&project.root, &mut io::stdout()).map(drop),
    }
}
