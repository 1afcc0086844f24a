//! Checks architecture invariant 1: layers 0 to 3 and the simulator use no clock, random source or
//! I/O.
//!
//! The state machines receive time, randomness and responses as arguments. Test code may use I/O,
//! because it reads vectors and recorded traces from files. It may not use clocks or random
//! sources, because tests must be reproducible.

use super::{Findings, Tree, crates};

/// Paths that a pure crate must not use, with the side effect of each.
const IMPURE: &[(&str, &str, Scope)] = &[
    ("tokio", "a runtime", Scope::Everywhere),
    ("hyper", "IO", Scope::Everywhere),
    ("axum", "IO", Scope::Everywhere),
    ("std::fs", "files", Scope::OutsideTests),
    (
        "std::net",
        "sockets (core::net has the address types)",
        Scope::OutsideTests,
    ),
    ("std::process", "processes", Scope::OutsideTests),
    ("std::thread", "threads", Scope::OutsideTests),
    ("std::env", "the environment", Scope::OutsideTests),
    ("std::io::stdin", "input", Scope::OutsideTests),
    ("Instant::now", "a clock", Scope::Everywhere),
    ("SystemTime::now", "a clock", Scope::Everywhere),
    ("Timestamp::now", "a clock", Scope::Everywhere),
    ("Zoned::now", "a clock", Scope::Everywhere),
    ("rand::rng", "a random source", Scope::Everywhere),
    ("rand::random", "a random source", Scope::Everywhere),
    ("thread_rng", "a random source", Scope::Everywhere),
    ("OsRng", "a random source", Scope::Everywhere),
    ("SysRng", "a random source", Scope::Everywhere),
    ("getrandom", "a random source", Scope::Everywhere),
    ("from_os_rng", "a random source", Scope::Everywhere),
    (
        "RandomState",
        "a random source (hash map order)",
        Scope::Everywhere,
    ),
];

/// The simulator is above the pure layers, but must also be pure for its runs to be reproducible.
const SIMULATOR: &str = "fleet-sim";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Everywhere,
    OutsideTests,
}

pub(super) fn check(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for (krate, file, code) in tree.sources() {
        if !crates::is_in_pure_layer(&krate.name) && krate.name != SIMULATOR {
            continue;
        }
        findings.inspected += 1;
        for path in code.paths() {
            let mut hits = IMPURE.iter().filter(|(part, _, scope)| {
                path.contains(part) && !(path.test && *scope == Scope::OutsideTests)
            });
            if let Some((part, effect, _)) = hits.next() {
                findings.report(
                    &file.path,
                    path.line,
                    format!("{} must be pure, but uses `{part}`: {effect}", krate.name),
                );
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_clock_randomness_and_io_in_pure_crate() {
        let rows: &[(&str, bool)] = &[
            ("use std::time::Duration; fn f(now: Duration) {}", true),
            (
                "//! Never calls Instant::now.\nconst T: &str = \"std::fs\";",
                true,
            ),
            (
                "#[cfg(test)] mod tests { fn vectors() { std::fs::read(\"v.json\"); } }",
                true,
            ),
            (
                "use std::time::Instant; fn f() { let t = Instant::now(); }",
                false,
            ),
            (
                "#[cfg(test)] mod tests { fn t() { std::time::Instant::now(); } }",
                false,
            ),
            ("use std::{fs, fmt};", false),
            ("fn f() { std::net::TcpStream::connect(a) }", false),
            ("use rand::rngs::SysRng;", false),
            ("fn f() { let x = rand::random(); }", false),
            ("use tokio::sync::Mutex;", false),
        ];
        for (text, clean) in rows {
            let tree = Tree::in_memory(
                &[("agent/agent-core/src/lib.rs", text)],
                &[("agent-core", "agent/agent-core", &[])],
            );
            assert_eq!(check(&tree).violations.is_empty(), *clean, "{text}");
        }
    }

    #[test]
    fn simulator_must_be_pure() {
        for (text, clean) in [
            ("fn f() { std::time::Instant::now(); }", false),
            ("use rand_chacha::ChaCha8Rng;", true),
        ] {
            let tree = Tree::in_memory(
                &[("loadgen/fleet-sim/src/lib.rs", text)],
                &[("fleet-sim", "loadgen/fleet-sim", &[])],
            );
            assert_eq!(check(&tree).violations.is_empty(), clean, "{text}");
        }
    }

    #[test]
    fn higher_layers_are_exempt() {
        let text = "fn f() { std::time::Instant::now(); }";
        let tree = Tree::in_memory(
            &[("loadgen/fleet/src/lib.rs", text)],
            &[("fleet", "loadgen/fleet", &[])],
        );
        assert!(check(&tree).violations.is_empty());
    }
}
