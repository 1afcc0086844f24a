//! The compiler flags of the published agents.
//!
//! The agents have no unwind tables. The linker script `xtask/rustc/static.ld`, which works with
//! LLD and GNU ld, also keeps the code of `simulate` apart, so that `pbx-agent run` maps less of
//! its binary.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use cargo_metadata::MetadataCommand;

use super::{AMD64, TARGET, cross_cpu};
use crate::project::Project;

pub(super) fn of_agents(project: &Project, target: &str) -> Result<Vec<String>> {
    let mut flags = vec![
        "-Ctarget-feature=+crt-static".to_owned(),
        "-Csymbol-mangling-version=v0".to_owned(),
        // The linker runs in the workspace's root.
        "-Clink-arg=-Txtask/rustc/static.ld".to_owned(),
        // On amd64, instructions that address the stack become shorter.
        "-Cforce-frame-pointers=yes".to_owned(),
        // Each place that can panic or log has the path of its file.
        format!("--remap-path-prefix={}=", libraries_dir(project)?),
    ];
    if let Some(cpu) = cross_cpu(target) {
        flags.push(format!("-Clinker={cpu}-linux-gnu-gcc"));
        return Ok(flags);
    }
    let glibc = project.run("glibc", Command::new("getconf").arg("GNU_LIBC_VERSION"))?;
    // An agent reads all its relocations at start. Unpacked, they take 0.6 MB of its size and
    // memory.
    if supports_packed_relocations(&glibc.text) {
        flags.push("-Clink-arg=-Wl,-z,pack-relative-relocs".to_owned());
    }
    // Merging identical functions saves `pbx-agent` 0.2 MB. GNU ld does not have the option.
    if links_with_lld(project)? {
        flags.push("-Clink-arg=-Wl,--icf=all".to_owned());
    }
    Ok(flags)
}

/// The directory into which cargo unpacks the libraries.
fn libraries_dir(project: &Project) -> Result<String> {
    let metadata = MetadataCommand::new()
        .current_dir(&project.root)
        .other_options(vec!["--locked".to_owned()])
        .exec()
        .context("cargo metadata --locked")?;
    let library = metadata.packages.iter().find(|it| it.source.is_some());
    let directory = library.and_then(|it| it.manifest_path.parent()?.parent());
    Ok(directory.context("cargo lists no library")?.to_string())
}

/// Whether a native build uses the toolchain's own LLD. It is the default only on amd64, and some
/// distributions omit it.
fn links_with_lld(project: &Project) -> Result<bool> {
    let sysroot = project
        .run(
            "sysroot",
            Command::new("rustc").args(["--print", "sysroot"]),
        )?
        .ensure_success("cannot run rustc")?;
    let lld = Path::new(sysroot.text.trim()).join(format!("lib/rustlib/{AMD64}/bin/gcc-ld/ld.lld"));
    Ok(TARGET == AMD64 && lld.is_file())
}

/// Whether this C library, such as `glibc 2.36`, can start a static binary with packed relocations.
fn supports_packed_relocations(library: &str) -> bool {
    let minor = library.trim().strip_prefix("glibc 2.");
    let minor = minor.and_then(|it| it.split('.').next()?.parse::<u32>().ok());
    minor.is_some_and(|minor| minor >= 36)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relocations_are_packed_only_with_recent_glibc() {
        let libraries = [
            "glibc 2.36\n",
            "glibc 2.41.9000",
            "glibc 2.35",
            "glibc 2.4",
            "",
        ];
        assert_eq!(
            libraries.map(supports_packed_relocations),
            [true, true, false, false, false]
        );
    }
}
