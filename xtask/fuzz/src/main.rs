//! Runs one target under libFuzzer. `FUZZ_TARGET` selects it, because libFuzzer owns the command
//! line.

#![no_main]

use std::sync::LazyLock;

use fuzz::{TARGETS, Target};

#[expect(clippy::disallowed_methods, reason = "libFuzzer owns the command line")]
static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|(it, _)| *it == name);
    *target.unwrap_or_else(|| panic!("FUZZ_TARGET={name:?} is not in fuzz::TARGETS"))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (_, target) = *TARGET;
    target(input);
});
