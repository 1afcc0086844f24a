//! `cargo xtask dist`: builds the release files. Each agent is a static binary with its units,
//! manual page and completions, as a Debian package and as a tarball, and the bare binary for a
//! release manifest. The tools share an archive.
//!
//! `PBX_RELEASE_KEYS` sets the release keys that pbx-agent trusts (UPD-4). `PBX_AGENT_VERSION`
//! overrides its version.
//!
//! Quick builds reuse the libraries of `cargo test`, so another version or key recompiles only the
//! final crate. `cargo run --bin NAME` and `cargo test --workspace` share their dependencies
//! because `xtask/test-features` gives both the same features, and the compiler wrapper in
//! `.cargo/wrapper.toml` leaves most test binaries unoptimized.

mod rustflags;
pub(crate) mod tools;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::binaries::Build;
use crate::mutants::ensure_no_mutants;
use crate::project::Project;
use crate::release::llvm_profdata;
use crate::test_hooks;

const AMD64: &str = "x86_64-unknown-linux-gnu";
const ARM64: &str = "aarch64-unknown-linux-gnu";
/// The target of the build machine.
pub(crate) const TARGET: &str = if cfg!(target_arch = "aarch64") {
    ARM64
} else {
    AMD64
};

/// Options of `cargo xtask dist`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Rust target. A cross build makes the agents only, and needs the target's GCC and qemu-user.
    #[arg(long, default_value = TARGET, value_parser = [AMD64, ARM64])]
    target: String,
    /// Skip loadgen, mock-portal and pbx-release.
    #[arg(long)]
    agents_only: bool,
    /// Package development builds of the agents only, to rehearse a release. Do not publish them.
    #[arg(long, env = "XTASK_DIST_QUICK", value_parser = clap::builder::FalseyValueParser::new())]
    quick: bool,
    /// Directory for the files [default: target/dist, or target/dist-quick with --quick].
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Fail, instead of warning, if PBX_RELEASE_KEYS has no key.
    #[arg(long)]
    require_release_keys: bool,
}

fn debian_arch(target: &str) -> &'static str {
    if target == ARM64 { "arm64" } else { "amd64" }
}

/// The CPU name that cross tools carry, unless the target is the build machine's.
fn cross_cpu(target: &str) -> Option<&str> {
    target.split('-').next().filter(|_| target != TARGET)
}

/// Debian requires an address, and the project has none.
const MAINTAINER: &str = "pbx-lab <maintainers@pbx-lab.invalid>";
/// Size limit for an agent binary.
const BINARY_BYTES_MAX: u64 = 20_000_000;

/// An agent's package layout. Install paths are relative to `/`.
#[derive(Debug)]
pub(crate) struct Agent {
    name: &'static str,
    /// The arguments that make it print its version.
    version_args: &'static [&'static str],
    /// The install path of the binary.
    binary: &'static str,
    files: &'static [PackagedFile],
    /// The directory of the Debian maintainer scripts.
    scripts: &'static str,
    /// The prefix of the Debian version.
    epoch: &'static str,
    /// The dependency fields of the Debian control file.
    dependencies: &'static str,
    description: &'static str,
}

/// A file, or a directory of files, that a package installs.
#[derive(Debug)]
struct PackagedFile {
    /// The path in `agent/packaging/`.
    source: &'static str,
    destination: &'static str,
    mode: u32,
}

/// The names of the two archives of an agent.
struct Archives {
    tarball: String,
    debian_package: String,
}

/// The agent for k3s nodes.
pub(crate) const PBX_AGENT: Agent = Agent {
    name: "pbx-agent",
    version_args: &["version"],
    binary: "usr/lib/pbx-agent/pbx-agent",
    files: &[
        PackagedFile {
            source: "pbx-agent.service",
            destination: "usr/lib/pbx-agent/pbx-agent.service",
            mode: 0o644,
        },
        PackagedFile {
            source: "install",
            destination: "usr/lib/pbx-agent/install",
            mode: 0o755,
        },
        PackagedFile {
            source: "cloud-init.yaml",
            destination: "usr/lib/pbx-agent/cloud-init.yaml",
            mode: 0o644,
        },
        PackagedFile {
            source: "launcher",
            destination: "usr/bin/pbx-agent",
            mode: 0o755,
        },
    ],
    scripts: "deb",
    epoch: "",
    dependencies: "",
    description: "Agent for k3s servers\n Enrolls the node with its portal, applies the desired state, and updates\n itself.",
};

/// The agent for site hosts.
pub(crate) const OPENSOURCE_AGENT: Agent = Agent {
    name: "opensource-agent",
    version_args: &["--version"],
    binary: "usr/bin/opensource-agent",
    files: &[
        PackagedFile {
            source: "opensource/opensource-agent.service",
            destination: "usr/lib/systemd/system/opensource-agent.service",
            mode: 0o644,
        },
        PackagedFile {
            source: "opensource/opensource-agent.timer",
            destination: "usr/lib/systemd/system/opensource-agent.timer",
            mode: 0o644,
        },
        PackagedFile {
            source: "opensource/share",
            destination: "usr/share/opensource-agent",
            mode: 0o644,
        },
    ],
    scripts: "opensource/deb",
    // The Node agent has the same package name and versions like 2026.7.4, to which apt would
    // otherwise upgrade.
    epoch: "1:",
    // The Node agent's nginx.conf needs the js modules. Suggesting them protects them from
    // `apt autoremove`.
    dependencies: "Depends: nginx, libnginx-mod-stream, dnsmasq, ssl-cert\n\
            Recommends: libsasl2-modules\n\
            Suggests: postfix-pgsql | postfix-mysql, dovecot-imapd, dovecot-lmtpd, dovecot-pgsql | dovecot-mysql, \
            opendkim, postsrsd, libnginx-mod-http-js, libnginx-mod-stream-js\n",
    description: "Site configuration agent\n Applies nginx, dnsmasq and mail configuration from the site's Manager.",
};

/// The manual page and completions, with the arguments that make the binary print each. `@` is
/// replaced with the agent's name.
const GENERATED_FILES: [(&str, &[&str]); 4] = [
    ("usr/share/man/man1/@.1", &["man"]),
    (
        "usr/share/bash-completion/completions/@",
        &["completions", "bash"],
    ),
    (
        "usr/share/zsh/vendor-completions/_@",
        &["completions", "zsh"],
    ),
    (
        "usr/share/fish/vendor_completions.d/@.fish",
        &["completions", "fish"],
    ),
];

/// Builds a statically linked agent and returns its path.
pub(crate) fn static_binary(project: &Project, agent: &Agent) -> Result<PathBuf> {
    build_agent(project, agent.name, TARGET)
}

/// Builds one agent and returns its path. Both packages are selected, so that they share
/// dependencies.
fn build_agent(project: &Project, name: &str, target: &str) -> Result<PathBuf> {
    eprintln!("xtask: building a static {name} for {target} …");
    let mut failure = format!("{name} does not build");
    if let Some(cpu) = cross_cpu(target) {
        failure.push_str(&format!(
            "; a cross build needs {cpu}-linux-gnu-gcc and `rustup target add {target}`"
        ));
    }
    let flags = rustflags::of_agents(project, target)?;
    let names = [PBX_AGENT.name, OPENSOURCE_AGENT.name];
    let mut build = Command::new("cargo");
    build
        .args(["build", "--locked", "--profile", "dist", "--target", target])
        .args(names.map(|name| format!("--package={name}")))
        .args(["--features=pbx-agent/no-trace", "--bin", name])
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    project
        .optimizing()
        .run("static agents", &mut build)?
        .ensure_success(&failure)?;
    let binary = project.target.join(target).join("dist").join(name);
    ensure_no_mutants(project, &binary)?;
    test_hooks::ensure_absent(name, &binary)?;
    ensure_static(project, &binary)?;
    Ok(binary)
}

fn ensure_static(project: &Project, binary: &Path) -> Result<()> {
    let mut readelf = Command::new("readelf");
    readelf.arg("--program-headers").arg(binary);
    let headers = project
        .run("readelf", &mut readelf)?
        .ensure_success("readelf failed")?;
    ensure!(
        !headers.text.contains("INTERP"),
        "{} is not static",
        binary.display()
    );
    Ok(())
}

/// A directory for the content of an archive, which is removed on drop.
fn staging_dir(project: &Project) -> Result<tempfile::TempDir> {
    tempfile::tempdir_in(&project.target).context("create a staging directory")
}

fn tar(
    project: &Project,
    archive: &Path,
    directory: &Path,
    entry: &str,
    quick: bool,
) -> Result<()> {
    let mut command = Command::new("tar");
    command
        .args([
            "--create",
            if quick {
                "--use-compress-program=gzip --fast"
            } else {
                "--gzip"
            },
            "--owner=0",
            "--group=0",
            "--sort=name",
            "--file",
        ])
        .arg(archive)
        .arg("--directory")
        .arg(directory)
        .arg(entry);
    project
        .run("tarball", &mut command)?
        .ensure_success("tar failed")
        .map(drop)
}

const NO_RELEASE_KEYS: &str = "PBX_RELEASE_KEYS has no key, so pbx-agent will reject every document and update; \
                               create one with `pbx-release keygen` (docs/fleet.md)";

#[expect(
    clippy::disallowed_methods,
    reason = "the compiler reads the same variable"
)]
fn has_release_keys() -> bool {
    let keys = std::env::var("PBX_RELEASE_KEYS").unwrap_or_default();
    keys.split(',').any(|key| !key.trim().is_empty())
}

/// Builds all release files and `SHA256SUMS`. Fails if an agent exceeds the size limit.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    if !has_release_keys() {
        ensure!(!options.require_release_keys, NO_RELEASE_KEYS);
        eprintln!("xtask: warning: {NO_RELEASE_KEYS}");
    }
    if options.quick {
        ensure!(options.target == TARGET, "--quick builds only for {TARGET}");
        eprintln!("xtask: warning: quick builds contain test hooks; do not publish them");
    }
    let with_tools = options.target == TARGET && !options.agents_only && !options.quick;
    if with_tools {
        // The tools are built last, so a missing program would otherwise show only after the
        // agents' long builds.
        llvm_profdata(project)?;
    }

    let dist_dir = match &options.output {
        Some(directory) => std::path::absolute(directory)?,
        None if options.quick => project.target.join("dist-quick"),
        None => project.target.join("dist"),
    };
    fs::create_dir_all(&dist_dir).with_context(|| format!("create {}", dist_dir.display()))?;

    let mut packed = Vec::new();
    for agent in [&PBX_AGENT, &OPENSOURCE_AGENT] {
        packed.extend(pack(project, agent, options, &dist_dir, out)?);
    }
    if with_tools {
        let tools = tools::build_and_pack(project, &dist_dir)?;
        packed.extend([tools.bare_loadgen, tools.archive]);
    }

    let sums = write_checksums(project, &dist_dir, packed)?;
    writeln!(out, "in {}:", dist_dir.display())?;
    write!(out, "{sums}")?;
    Ok(())
}

/// Writes `SHA256SUMS` for the `packed` files, and returns its text.
fn write_checksums(project: &Project, dist_dir: &Path, mut packed: Vec<String>) -> Result<String> {
    // Keep the checksums of files that earlier runs built for other targets.
    let earlier = fs::read_to_string(dist_dir.join("SHA256SUMS")).unwrap_or_default();
    let earlier = earlier
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1));
    packed.extend(
        earlier
            .filter(|name| dist_dir.join(name).is_file())
            .map(str::to_owned),
    );
    packed.sort();
    packed.dedup();

    let mut sums = Command::new("env");
    sums.arg(format!("--chdir={}", dist_dir.display()))
        .arg("sha256sum")
        .args(&packed);
    let sums = project
        .run("checksums", &mut sums)?
        .ensure_success("sha256sum failed")?;
    fs::write(dist_dir.join("SHA256SUMS"), &sums.text)?;
    Ok(sums.text)
}

/// Runs a binary, under qemu-user if it is cross-built, and returns its stdout.
fn stdout_of(binary: &Path, target: &str, args: &[&str]) -> Result<String> {
    let output = match cross_cpu(target) {
        None => Command::new(binary).args(args).output()?,
        Some(cpu) => Command::new(format!("qemu-{cpu}"))
            .arg(binary)
            .args(args)
            .output()
            .context("cannot run the cross-built binary; install qemu-user")?,
    };
    ensure!(
        output.status.success(),
        "{} {args:?}: {output:?}",
        binary.display()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Extracts the version from output of the form `NAME VERSION`.
fn parse_version(version_output: &str) -> Result<&str> {
    version_output
        .split_whitespace()
        .nth(1)
        .context("no version")
}

/// Builds and packages an agent. Returns the file names of the bare binary, the tarball and the
/// Debian package.
fn pack(
    project: &Project,
    agent: &Agent,
    options: &Options,
    dist_dir: &Path,
    out: &mut dyn Write,
) -> Result<[String; 3]> {
    let name = agent.name;
    let target = &options.target;
    let binary = if options.quick {
        let binary = Build::Static.binary(project, name)?;
        ensure_static(project, &binary)?;
        binary
    } else {
        build_agent(project, name, target)?
    };
    let size = fs::metadata(&binary)?.len();
    ensure!(
        options.quick || size <= BINARY_BYTES_MAX,
        "{name} has {size} bytes, more than {BINARY_BYTES_MAX}"
    );
    let version_output = stdout_of(&binary, target, agent.version_args)?;
    writeln!(out, "{}\n{size} bytes, static", version_output.trim_end())?;
    let version = parse_version(&version_output)?;
    let bare = format!("{name}-{version}-linux-{}", debian_arch(target));
    fs::copy(&binary, dist_dir.join(&bare)).with_context(|| format!("write {bare}"))?;
    let archives = pack_binary(
        project,
        agent,
        &binary,
        version,
        target,
        dist_dir,
        options.quick,
    )?;
    Ok([bare, archives.tarball, archives.debian_package])
}

/// Packages a static binary of this machine for a test, and returns the path of the Debian package.
pub(crate) fn test_package(project: &Project, agent: &Agent, binary: &Path) -> Result<PathBuf> {
    let directory = project.target.join("xtask/package");
    let version = stdout_of(binary, TARGET, agent.version_args)?;
    fs::create_dir_all(&directory)?;
    let archives = pack_binary(
        project,
        agent,
        binary,
        parse_version(&version)?,
        TARGET,
        &directory,
        true,
    )?;
    Ok(directory.join(archives.debian_package))
}

/// In Debian's order `1.4.0-rc.1` is later than `1.4.0`, and `1.4.0~rc.1` is earlier.
fn debian_version(version: &str) -> String {
    version.replace('-', "~")
}

/// With `quick` it hardly compresses, which would take long for a development build.
fn pack_binary(
    project: &Project,
    agent: &Agent,
    binary: &Path,
    version: &str,
    target: &str,
    dist_dir: &Path,
    quick: bool,
) -> Result<Archives> {
    let name = agent.name;
    let arch = debian_arch(target);

    let staging = staging_dir(project)?;
    let tree = staging.path().join(name);
    let install = |destination: &Path, mode: u32, content: &[u8]| {
        let file = tree.join(destination);
        let parent = file
            .parent()
            .context("the install path has no parent directory")?;
        fs::create_dir_all(parent)?;
        fs::write(&file, content)?;
        fs::set_permissions(&file, Permissions::from_mode(mode))
            .with_context(|| format!("write {}", file.display()))
    };
    install(Path::new(agent.binary), 0o755, &fs::read(binary)?)?;
    let packaging = project.root.join("agent/packaging");
    for PackagedFile {
        source,
        destination,
        mode,
    } in agent.files
    {
        for file in files(&packaging.join(source))? {
            let relative = file.strip_prefix(packaging.join(source))?;
            // Joining an empty path would add a trailing slash.
            let destination = if relative.as_os_str().is_empty() {
                PathBuf::from(destination)
            } else {
                Path::new(destination).join(relative)
            };
            install(&destination, *mode, &fs::read(&file)?)?;
        }
    }
    for (destination, args) in GENERATED_FILES {
        install(
            Path::new(&destination.replace('@', name)),
            0o644,
            stdout_of(binary, target, args)?.as_bytes(),
        )?;
    }

    let tarball = format!("{name}-{version}-linux-{arch}.tar.gz");
    tar(project, &dist_dir.join(&tarball), &tree, "usr", quick)?;

    let epoch = agent.epoch;
    let version = debian_version(version);
    let doc_dir = Path::new("usr/share/doc").join(name);
    let copyright = fs::read(packaging.join("copyright"))?;
    install(&doc_dir.join("copyright"), 0o644, &copyright)?;
    let date = project.run("date", Command::new("date").args(["--utc", "--rfc-email"]))?;
    let changelog = format!(
        "{name} ({epoch}{version}) unstable; urgency=medium\n\n  * See CHANGELOG.md in the source.\n\n -- {MAINTAINER}  {}\n",
        date.ensure_success("date failed")?.text.trim()
    );
    install(&doc_dir.join("changelog"), 0o644, changelog.as_bytes())?;
    let mut gzip = Command::new("gzip");
    gzip.args(["--best", "--no-name"])
        .arg(tree.join(doc_dir).join("changelog"))
        .arg(tree.join(format!("usr/share/man/man1/{name}.1")));
    project
        .run("gzip", &mut gzip)?
        .ensure_success("gzip failed")?;
    let control = format!(
        "Package: {name}\nVersion: {epoch}{version}\nArchitecture: {arch}\nMaintainer: {MAINTAINER}\nSection: admin\n\
         Priority: optional\n{}Description: {}\n",
        agent.dependencies, agent.description
    );
    install(Path::new("DEBIAN/control"), 0o644, control.as_bytes())?;
    let scripts = packaging.join(agent.scripts);
    for script in files(&scripts)? {
        let destination = Path::new("DEBIAN").join(script.strip_prefix(&scripts)?);
        install(&destination, 0o755, &fs::read(&script)?)?;
    }
    let package = format!("{name}_{version}_{arch}.deb");
    let mut deb = Command::new("dpkg-deb");
    deb.args(["--build", "--root-owner-group"])
        .args(quick.then_some("-Znone"))
        .args([&tree, &dist_dir.join(&package)]);
    project
        .run("package", &mut deb)?
        .ensure_success("dpkg-deb failed")?;
    Ok(Archives {
        tarball,
        debian_package: package,
    })
}

/// Lists the files under `path` recursively, or `path` itself if it is a file.
fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut all = Vec::new();
    for entry in fs::read_dir(path).with_context(|| format!("read {}", path.display()))? {
        all.extend(files(&entry?.path())?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_release_sorts_before_release() {
        assert_eq!(debian_version("1.4.0"), "1.4.0");
        assert_eq!(debian_version("1.4.0-rc-1.2"), "1.4.0~rc~1.2");
    }
}
