//! The measurements of `loadgen` for `docs/benchmarks.md`.
//!
//! Each invocation runs one measurement once, and prints the results as one JSON line.
//! `cargo xtask bench` runs this binary, checks the limits and writes the page. An invalid run,
//! such as one with a failed request or a missing agent, is an error and yields no result.

mod callgrind;
mod commands;
mod example;
mod external_run;
mod front_end;
mod instructions;
mod loadgen;
mod machine;
mod noop_server;
mod peers;
mod real_pace;
mod server;
mod signature;
mod stages;
mod suite;

use std::collections::BTreeMap;
use std::env;
use std::io::{self, Write as _};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};

use machine::BackgroundLoad;
use peers::Peer;

/// Values by name. Each name ends with its unit.
type Measurements = BTreeMap<String, f64>;

fn named<const N: usize>(values: [(&str, f64); N]) -> Measurements {
    values.map(|(name, value)| (name.to_owned(), value)).into()
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("figures: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    // Other programs slow the measured code through shared caches and clock rates.
    let background = BackgroundLoad::start()?;
    let mut measurements = match arguments[..] {
        ["nothing", directory] => return noop_server::run_server(directory.as_ref()),
        [
            name @ ("real-pace" | "go-client"),
            loadgen,
            _wrk,
            oha,
            k6,
            mock_portal,
        ] => {
            let programs = real_pace::Programs {
                loadgen,
                mock_portal,
                peers: [Peer::Oha(oha), Peer::K6(k6)],
            };
            match name {
                "real-pace" => real_pace::http1(programs)?,
                _ => real_pace::http2(programs)?,
            }
        }
        ["live", loadgen, wrk, oha, k6] => {
            commands::live(loadgen, [Peer::Wrk(wrk), Peer::Oha(oha), Peer::K6(k6)])?
        }
        ["large-fleet", loadgen] => commands::fleet(loadgen, &["large-fleet"])?,
        ["largest-fleet", loadgen] => commands::larger_fleet(loadgen, commands::AGENTS_150K)?,
        ["fleet-200k", loadgen] => commands::larger_fleet(loadgen, commands::AGENTS_200K)?,
        ["instructions", loadgen, valgrind, oha] => instructions::measure(loadgen, valgrind, oha)?,
        ["sim", loadgen] => commands::virtual_time(loadgen)?,
        ["suite", loadgen] => suite::measure(loadgen)?,
        _ => bail!("name one measurement; `cargo xtask bench` makes all of them"),
    };
    measurements.insert("others_percent".to_owned(), background.percent()?);
    let line = serde_json::to_string(&measurements)?;
    writeln!(io::stdout(), "{line}").context("print the figures")
}
