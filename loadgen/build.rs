//! Records the build ID and commit for the version output, and the names that `--mutant` accepts.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut names = BTreeSet::new();
    for sources in [
        "../agent/agent-core/src",
        "../mock-portal/portal-core/src",
        "fleet-sim/src",
    ] {
        find_mutants(Path::new(sources), &mut names)?;
    }
    // In upper case, so that a search of the binary for a name finds only the mutant itself.
    let names = names
        .into_iter()
        .collect::<Vec<_>>()
        .join(",")
        .to_uppercase();
    println!("cargo::rustc-env=MUTANT_NAMES={names}");
    build_id::emit()
}

fn find_mutants(path: &Path, names: &mut BTreeSet<String>) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| find_mutants(&entry?.path(), names));
    }
    if path.extension().is_some_and(|it| it == "rs") {
        let source = fs::read_to_string(path)?;
        let uses = source.split("mutant!(").skip(1);
        names.extend(uses.filter_map(|it| Some(it.split('"').nth(1)?.to_owned())));
    }
    Ok(())
}
