//! `cargo xtask pictures`: regenerates the README's pictures from the recorded run in
//! `docs/pictures`. A test in the `loadgen` crate draws them, and normally checks that they are
//! current.

use std::io::Write;
use std::process::Command;

use anyhow::Result;

use crate::project::Project;

pub(crate) fn run(project: &Project, out: &mut dyn Write) -> Result<()> {
    let mut draw = Command::new("cargo");
    draw.args([
        "test",
        "--quiet",
        "-p",
        "loadgen",
        "--bin",
        "loadgen",
        "screen::pictures",
    ])
    .env("DRAW_PICTURES", "1");
    project
        .run("pictures", &mut draw)?
        .ensure_success("cannot generate the pictures")?;
    writeln!(out, "updated docs/pictures")?;
    Ok(())
}
