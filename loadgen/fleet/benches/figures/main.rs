//! The measurements behind `docs/benchmarks.md` and `docs/component-benchmarks.md`.
//!
//! Each invocation runs one measurement once, in its own process, and prints the results as one
//! JSON line. `cargo xtask bench` runs this binary, takes medians, checks the limits and writes the
//! pages.
//!
//! CPU time comes from the kernel's per-thread clocks, which other programs barely affect. An
//! invalid run, such as one with a failed request or a missing agent, is an error and yields no
//! result.
//!
//! | Module | Measures |
//! |---|---|
//! | [`commands`] | A `loadgen` binary with shipped scenarios |
//! | [`signatures`] | Ed25519 alone, as a baseline |
//! | [`peers`] | Other load generators and our transport, posting to a no-op server |
//! | [`sync`] | The cost of a signed sync over TLS on both sides, in a closed loop |
//! | [`connect`] | The cost of a full TLS handshake on both sides |
//! | [`recording`] | The cost of recording a request |
//! | [`requests`] | Memory growth with the number of requests |
//! | [`pace`] | Request lateness of a fleet in real time |
//! | [`ten_thousand`] | The `loadgen` binary with 10,000 agents and its dashboard |
//! | [`hosts`] | The `loadgen` binary with 10,000 hosts that check in |
//! | [`memory`] | Memory per connected agent, and per connection at the portal |
//! | [`engine`] | Memory of the engine alone |
//! | [`virtual_time`] | A large fleet, parallel seeds and the overhead of invariant checkers and fault rules in virtual time |
//! | [`storm`] | Request lateness while a whole fleet updates itself |
//! | [`manager`] | The Manager's cost of a 304, and a host's cost of rendering its largest file |

mod commands;
mod connect;
mod engine;
mod example;
mod hosts;
mod machine;
mod manager;
mod memory;
mod noop_server;
mod pace;
mod peers;
mod recording;
mod requests;
mod runs;
mod signatures;
mod storm;
mod sync;
mod ten_thousand;
mod unsigned;
mod virtual_time;

use std::collections::BTreeMap;
use std::env;
use std::io::{self, Write as _};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};

use machine::BackgroundLoad;
use peers::Peer;

/// Values by name. Each name ends with its unit.
type Measurements = BTreeMap<&'static str, f64>;

/// The same allocator as in the measured binaries.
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
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let measurements = match args[..] {
        ["signatures"] => with_background_load(|| Ok(signatures::measure()))?,
        ["unsigned"] => with_background_load(|| peers::measure(Peer::Ours))?,
        ["post", directory, port, connections] => {
            return unsigned::run_client(directory.as_ref(), port, connections);
        }
        ["nothing", directory] => return noop_server::run_server(directory.as_ref()),
        [
            peer @ ("wrk" | "oha" | "hey" | "k6" | "locust" | "goose"),
            program,
        ] => {
            let peer = Peer::from_name(peer, program)?;
            with_background_load(|| peers::measure(peer))?
        }
        ["shipped", loadgen] => with_background_load(|| commands::shipped(loadgen))?,
        ["wires", loadgen] => with_background_load(|| commands::wires(loadgen))?,
        ["day", loadgen] => with_background_load(|| commands::day(loadgen))?,
        ["live", loadgen, oha] => with_background_load(|| commands::live(loadgen, oha))?,
        ["large-fleet", loadgen] => with_background_load(|| commands::large_fleet(loadgen))?,
        ["sync"] => with_background_load(sync::measure)?,
        ["connect"] => with_background_load(connect::measure)?,
        ["recording"] => with_background_load(recording::measure)?,
        ["requests"] => with_background_load(requests::measure)?,
        ["ten-thousand", loadgen] => with_background_load(|| ten_thousand::measure(loadgen))?,
        ["hosts", loadgen] => with_background_load(|| hosts::measure(loadgen))?,
        ["pace"] => with_background_load(pace::measure)?,
        ["memory"] => with_background_load(memory::measure)?,
        ["memory-portal", directory] => return memory::portal(directory.as_ref()),
        ["memory-fleet", directory] => memory::fleet(directory.as_ref())?,
        ["engine"] => engine::measure()?,
        ["day-signed"] => with_background_load(virtual_time::signed)?,
        ["hour"] => with_background_load(virtual_time::hour)?,
        ["seeds", loadgen] => with_background_load(|| virtual_time::seeds(loadgen))?,
        ["referees"] => with_background_load(virtual_time::invariant_checkers)?,
        ["faults"] => with_background_load(virtual_time::faults)?,
        ["storm"] => with_background_load(storm::measure)?,
        ["manager"] => with_background_load(manager::measure)?,
        _ => bail!("name one measurement; `cargo xtask bench` makes all of them"),
    };
    let line = serde_json::to_string(&measurements)?;
    writeln!(io::stdout(), "{line}").context("print the figures")
}

/// Runs `measure` and adds the share of CPU that other programs used meanwhile. They cause
/// scheduling delays, and slow the measured code through shared caches and clock rates.
fn with_background_load(measure: impl FnOnce() -> Result<Measurements>) -> Result<Measurements> {
    let background = BackgroundLoad::start()?;
    let mut measurements = measure()?;
    measurements.insert("others_percent", background.percent()?);
    Ok(measurements)
}
