//! The measurements behind `docs/benchmarks.md` and `docs/component-benchmarks.md`: each call makes one of them once, in a process of its own, and prints its
//! figures as one line of JSON. `cargo xtask bench` calls this, knows the bounds, takes medians and writes the page.
//!
//! What costs processor time is told by the kernel's clocks of threads, which other programs disturb little. A
//! measurement that did not measure what it says (a request failed, an agent is missing) is an error, not a figure.
//!
//! | Measurement | What it is |
//! |---|---|
//! | [`commands`] | a `loadgen` binary with shipped scenarios |
//! | [`signatures`] | peer: Ed25519 alone |
//! | [`peers`] | what others take to post to a route that does nothing, and what our transport takes |
//! | [`sync`] | what a signed sync over TLS costs either side, in a closed loop |
//! | [`connect`] | what opening a connection with a full TLS handshake costs either side |
//! | [`recording`] | what it takes to record a request |
//! | [`requests`] | whether memory grows with requests |
//! | [`pace`] | how late a fleet at its real pace calls |
//! | [`ten_thousand`] | the program that people run, with ten thousand agents and its screen |
//! | [`hosts`] | the same with ten thousand hosts that check in |
//! | [`memory`] | what a connected agent takes of memory, and its connection at the portal |
//! | [`engine`] | what the engine alone takes |
//! | [`virtual_time`] | fleets in virtual time: an hour of many, two seeds at once; what referees and faults take of it |
//! | [`storm`] | how late a fleet calls that is told to update itself |
//! | [`manager`] | what a Manager takes for a 304, and a host for the largest file |

mod commands;
mod connect;
mod engine;
mod example;
mod hosts;
mod machine;
mod manager;
mod memory;
mod nothing;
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

use machine::Others;
use peers::Peer;

/// Figures by name; the unit stands last in it.
type Figures = BTreeMap<&'static str, f64>;

/// As in the programs that are measured.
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
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let figures = match words[..] {
        ["signatures"] => beside_others(|| Ok(signatures::measure()))?,
        ["unsigned"] => beside_others(|| peers::measure(Peer::Ours))?,
        ["post", folder, port, connections] => {
            return unsigned::post_for_ever(folder.as_ref(), port, connections);
        }
        ["nothing", folder] => return nothing::serve_nothing(folder.as_ref()),
        [
            peer @ ("wrk" | "oha" | "hey" | "k6" | "locust" | "goose"),
            program,
        ] => {
            let peer = Peer::named(peer, program)?;
            beside_others(|| peers::measure(peer))?
        }
        ["shipped", loadgen] => beside_others(|| commands::shipped(loadgen))?,
        ["wires", loadgen] => beside_others(|| commands::wires(loadgen))?,
        ["day", loadgen] => beside_others(|| commands::day(loadgen))?,
        ["live", loadgen, oha] => beside_others(|| commands::live(loadgen, oha))?,
        ["large-fleet", loadgen] => beside_others(|| commands::large_fleet(loadgen))?,
        ["sync"] => beside_others(sync::measure)?,
        ["connect"] => beside_others(connect::measure)?,
        ["recording"] => beside_others(recording::measure)?,
        ["requests"] => beside_others(requests::measure)?,
        ["ten-thousand", loadgen] => beside_others(|| ten_thousand::measure(loadgen))?,
        ["hosts", loadgen] => beside_others(|| hosts::measure(loadgen))?,
        ["pace"] => beside_others(pace::measure)?,
        ["memory"] => beside_others(memory::measure)?,
        ["memory-portal", folder] => return memory::portal(folder.as_ref()),
        ["memory-fleet", folder] => memory::fleet(folder.as_ref())?,
        ["engine"] => engine::measure()?,
        ["day-signed"] => beside_others(virtual_time::signed)?,
        ["hour"] => beside_others(virtual_time::hour)?,
        ["seeds", loadgen] => beside_others(|| virtual_time::seeds(loadgen))?,
        ["referees"] => beside_others(virtual_time::referees)?,
        ["faults"] => beside_others(virtual_time::faults)?,
        ["storm"] => beside_others(storm::measure)?,
        ["manager"] => beside_others(manager::measure)?,
        _ => bail!("name one measurement; `cargo xtask bench` makes all of them"),
    };
    let line = serde_json::to_string(&figures)?;
    writeln!(io::stdout(), "{line}").context("print the figures")
}

/// Measures, and tells how much of all processors other programs took meanwhile: they make what is measured late, and
/// slower through caches and clock rates that are shared.
fn beside_others(measure: impl FnOnce() -> Result<Figures>) -> Result<Figures> {
    let others = Others::from_now()?;
    let mut figures = measure()?;
    figures.insert("others_percent", others.percent()?);
    Ok(figures)
}
