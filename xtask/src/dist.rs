//! `cargo xtask dist`: builds the release files. Each agent is a static binary with its units, manual page and completions, as a
//! Debian package and as a tarball. `loadgen` and `mock-portal` share an archive.
//!
//! `PBX_RELEASE_KEYS` sets the release keys that pbx-agent trusts (UPD-4). `PBX_AGENT_VERSION` overrides its version.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::project::Project;
use crate::release::{LOADGEN, MOCK_PORTAL};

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
    /// Skip loadgen and mock-portal.
    #[arg(long)]
    agents_only: bool,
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
/// The largest program that a node is asked to take, in bytes.
const PROGRAM_BYTES_MAX: u64 = 20_000_000;

/// An agent, and where its things lie beneath `/`.
#[derive(Debug)]
pub(crate) struct Agent {
    name: &'static str,
    /// What it says its version with.
    version: &'static [&'static str],
    /// The program itself.
    program: &'static str,
    /// Files and folders of `agent/packaging/`.
    files: &'static [(&'static str, &'static str, u32)],
    /// The folder of what the package manager runs.
    scripts: &'static str,
    /// The prefix of the Debian version.
    epoch: &'static str,
    /// Packages that it needs.
    needs: &'static str,
    about: &'static str,
}

/// The agent of a node of a k3s cluster.
pub(crate) const PBX_AGENT: Agent = Agent {
    name: "pbx-agent",
    version: &["version"],
    program: "usr/lib/pbx-agent/pbx-agent",
    files: &[
        (
            "pbx-agent.service",
            "usr/lib/pbx-agent/pbx-agent.service",
            0o644,
        ),
        ("install", "usr/lib/pbx-agent/install", 0o755),
        (
            "cloud-init.yaml",
            "usr/lib/pbx-agent/cloud-init.yaml",
            0o644,
        ),
        ("launcher", "usr/bin/pbx-agent", 0o755),
    ],
    scripts: "deb",
    epoch: "",
    needs: "",
    about: "Agent for k3s servers\n Enrolls the node with its portal, applies the desired state, and updates\n itself.",
};

/// The agent of a site's host.
pub(crate) const OPENSOURCE_AGENT: Agent = Agent {
    name: "opensource-agent",
    version: &["--version"],
    program: "usr/bin/opensource-agent",
    files: &[
        (
            "opensource/opensource-agent.service",
            "usr/lib/systemd/system/opensource-agent.service",
            0o644,
        ),
        (
            "opensource/opensource-agent.timer",
            "usr/lib/systemd/system/opensource-agent.timer",
            0o644,
        ),
        ("opensource/share", "usr/share/opensource-agent", 0o644),
    ],
    scripts: "opensource/deb",
    // The Node agent has the same package name and versions like 2026.7.4, to which apt would otherwise upgrade.
    epoch: "1:",
    needs: "Depends: nginx, libnginx-mod-stream, dnsmasq, ssl-cert\n\
            Suggests: postfix-pgsql, dovecot-imapd, dovecot-lmtpd, dovecot-pgsql, opendkim\n",
    about: "Site configuration agent\n Applies nginx, dnsmasq and mail configuration from the site's Manager.",
};

/// Manual page and completions, which are a program's own words; `@` stands for its name.
const TOLD: [(&str, &[&str]); 4] = [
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

/// Builds an agent as one static program.
///
/// # Errors
/// When it does not build, or is not static.
pub(crate) fn static_program(project: &Project, agent: &Agent) -> Result<PathBuf> {
    Ok(build_agents(project, TARGET)?.join(agent.name))
}

/// Builds both agents together, so that they share dependencies, and returns their directory.
fn build_agents(project: &Project, target: &str) -> Result<PathBuf> {
    eprintln!("xtask: building static agents for {target} …");
    let mut flags = "-C target-feature=+crt-static".to_owned();
    let mut failure = "the agents do not build".to_owned();
    if let Some(cpu) = cross_cpu(target) {
        flags.push_str(&format!(" -C linker={cpu}-linux-gnu-gcc"));
        failure.push_str(&format!(
            "; a cross build needs {cpu}-linux-gnu-gcc and `rustup target add {target}`"
        ));
    }
    let names = [PBX_AGENT.name, OPENSOURCE_AGENT.name];
    let mut build = Command::new("cargo");
    build
        .args(["build", "--locked", "--profile", "dist", "--target", target])
        .args(names.map(|name| format!("--package={name}")))
        .env("RUSTFLAGS", flags);
    project.run("static agents", &mut build)?.ok(&failure)?;
    let directory = project.target.join(target).join("dist");
    for name in names {
        let headers = project.run(
            "readelf",
            Command::new("readelf")
                .arg("--program-headers")
                .arg(directory.join(name)),
        )?;
        ensure!(
            !headers.ok("readelf failed")?.text.contains("INTERP"),
            "{name} is not static"
        );
    }
    Ok(directory)
}

/// Packs `loadgen` and `mock-portal`. Returns the names of the bare `loadgen` and of the archive.
fn pack_tools(project: &Project, folder: &Path) -> Result<[String; 2]> {
    let (loadgen, portal) = (LOADGEN.profiled(project)?, MOCK_PORTAL.build(project)?);
    let suffix = format!(
        "{}-linux-{}",
        version(&says(&loadgen, TARGET, &["--version"])?)?,
        debian_arch(TARGET)
    );
    let (bare, name) = (format!("loadgen-{suffix}"), format!("pbx-lab-{suffix}"));
    fs::copy(&loadgen, folder.join(&bare)).with_context(|| format!("write {bare}"))?;
    let tree = folder.join("tree").join(&name);
    fs::create_dir_all(&tree)?;
    for file in ["README.md", "LICENSE-APACHE", "LICENSE-MIT"]
        .map(|it| project.root.join(it))
        .into_iter()
        .chain([loadgen, portal])
    {
        fs::copy(&file, tree.join(file.file_name().context("no file name")?))?;
    }
    let archive = format!("{name}.tar.gz");
    tar(project, &folder.join(&archive), &folder.join("tree"), &name)?;
    Ok([bare, archive])
}

fn tar(project: &Project, archive: &Path, directory: &Path, entry: &str) -> Result<()> {
    let mut command = Command::new("tar");
    command
        .args([
            "--create",
            "--gzip",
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
        .ok("tar failed")
        .map(drop)
}

/// Makes all of it, with its checksums.
///
/// # Errors
/// When anything is missing, or an agent is too large.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    let folder = project.target.join("dist");
    let mut packed = Vec::new();
    for agent in [&PBX_AGENT, &OPENSOURCE_AGENT] {
        packed.extend(pack(project, agent, &options.target, &folder, out)?);
    }
    if options.target == TARGET && !options.agents_only {
        packed.extend(pack_tools(project, &folder)?);
    }
    // Keep the checksums of files that earlier runs built for other targets.
    let earlier = fs::read_to_string(folder.join("SHA256SUMS")).unwrap_or_default();
    let earlier = earlier
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1));
    packed.extend(
        earlier
            .filter(|name| folder.join(name).is_file())
            .map(str::to_owned),
    );
    packed.sort();
    packed.dedup();
    let mut sums = Command::new("env");
    sums.arg(format!("--chdir={}", folder.display()))
        .arg("sha256sum")
        .args(&packed);
    let sums = project
        .run("checksums", &mut sums)?
        .ok("sha256sum failed")?;
    fs::write(folder.join("SHA256SUMS"), &sums.text)?;
    writeln!(out, "in {}:", folder.display())?;
    write!(out, "{}", sums.text)?;
    Ok(())
}

/// What a program says of itself.
fn says(program: &Path, target: &str, words: &[&str]) -> Result<String> {
    let output = match cross_cpu(target) {
        None => Command::new(program).args(words).output()?,
        Some(cpu) => Command::new(format!("qemu-{cpu}"))
            .arg(program)
            .args(words)
            .output()
            .context("cannot run the cross-built binary; install qemu-user")?,
    };
    ensure!(
        output.status.success(),
        "{} {words:?}: {output:?}",
        program.display()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The version in what a program says of itself, behind its name.
fn version(told: &str) -> Result<&str> {
    told.split_whitespace().nth(1).context("no version")
}

/// The names of its tarball and of its package.
fn pack(
    project: &Project,
    agent: &Agent,
    target: &str,
    folder: &Path,
    out: &mut dyn Write,
) -> Result<[String; 2]> {
    let name = agent.name;
    let program = build_agents(project, target)?.join(name);
    let size = fs::metadata(&program)?.len();
    ensure!(
        size <= PROGRAM_BYTES_MAX,
        "{name} has {size} bytes, more than {PROGRAM_BYTES_MAX}"
    );
    let told = says(&program, target, agent.version)?;
    writeln!(out, "{}\n{size} bytes, static", told.trim_end())?;
    pack_binary(project, agent, &program, version(&told)?, target, folder)
}

/// In Debian's order `1.4.0-rc.1` is later than `1.4.0`, and `1.4.0~rc.1` is earlier.
fn debian_version(version: &str) -> String {
    version.replace('-', "~")
}

fn pack_binary(
    project: &Project,
    agent: &Agent,
    program: &Path,
    version: &str,
    target: &str,
    folder: &Path,
) -> Result<[String; 2]> {
    let (name, arch) = (agent.name, debian_arch(target));

    let tree = folder.join("tree").join(name);
    if tree.is_dir() {
        fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    }
    let put = |place: &Path, mode: u32, content: &[u8]| {
        let file = tree.join(place);
        let parent = file.parent().context("a file is in a folder")?;
        fs::create_dir_all(parent)?;
        fs::write(&file, content)?;
        fs::set_permissions(&file, Permissions::from_mode(mode))
            .with_context(|| format!("write {}", file.display()))
    };
    put(Path::new(agent.program), 0o755, &fs::read(program)?)?;
    let packaging = project.root.join("agent/packaging");
    for (from, place, mode) in agent.files {
        for file in files(&packaging.join(from))? {
            let below = file.strip_prefix(packaging.join(from))?;
            // Joined with nothing, a path would end with a slash.
            let place = match below.as_os_str().is_empty() {
                true => PathBuf::from(place),
                false => Path::new(place).join(below),
            };
            put(&place, *mode, &fs::read(&file)?)?;
        }
    }
    for (place, words) in TOLD {
        put(
            Path::new(&place.replace('@', name)),
            0o644,
            says(program, target, words)?.as_bytes(),
        )?;
    }

    let tarball = format!("{name}-{version}-linux-{arch}.tar.gz");
    tar(project, &folder.join(&tarball), &tree, "usr")?;

    let (epoch, version) = (agent.epoch, debian_version(version));
    let documents = Path::new("usr/share/doc").join(name);
    let copyright = fs::read(packaging.join("copyright"))?;
    put(&documents.join("copyright"), 0o644, &copyright)?;
    let date = project.run("date", Command::new("date").args(["--utc", "--rfc-email"]))?;
    let changelog = format!(
        "{name} ({epoch}{version}) unstable; urgency=medium\n\n  * See CHANGELOG.md in the source.\n\n -- {MAINTAINER}  {}\n",
        date.ok("date failed")?.text.trim()
    );
    put(&documents.join("changelog"), 0o644, changelog.as_bytes())?;
    let mut gzip = Command::new("gzip");
    gzip.args(["--best", "--no-name"])
        .arg(tree.join(documents).join("changelog"))
        .arg(tree.join(format!("usr/share/man/man1/{name}.1")));
    project.run("gzip", &mut gzip)?.ok("gzip failed")?;
    let control = format!(
        "Package: {name}\nVersion: {epoch}{version}\nArchitecture: {arch}\nMaintainer: {MAINTAINER}\nSection: admin\n\
         Priority: optional\n{}Description: {}\n",
        agent.needs, agent.about
    );
    put(Path::new("DEBIAN/control"), 0o644, control.as_bytes())?;
    let scripts = packaging.join(agent.scripts);
    for script in files(&scripts)? {
        let place = Path::new("DEBIAN").join(script.strip_prefix(&scripts)?);
        put(&place, 0o755, &fs::read(&script)?)?;
    }
    let package = format!("{name}_{version}_{arch}.deb");
    let mut deb = Command::new("dpkg-deb");
    deb.args(["--build", "--root-owner-group"])
        .args([&tree, &folder.join(&package)]);
    project.run("package", &mut deb)?.ok("dpkg-deb failed")?;
    Ok([tarball, package])
}

/// A file, or all files in a folder.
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
    fn a_pre_release_sorts_before_its_release() {
        assert_eq!(debian_version("1.4.0"), "1.4.0");
        assert_eq!(debian_version("1.4.0-rc-1.2"), "1.4.0~rc~1.2");
    }
}
