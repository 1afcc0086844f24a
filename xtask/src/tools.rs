//! Tools that tests need and a machine may lack. Each is installed by name, in one fixed version, into the project's
//! own folder of tools, and found there the next time; nothing else on the machine is touched.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::project::{Project, Stopwatch};

/// A program that cargo installs.
struct CargoProgram {
    name: &'static str,
    version: &'static str,
    arguments: &'static [&'static str],
}

/// Checks licences, bans and sources. Its features for fetching advisories are left out (the checks need no network) and
/// it is built without optimisation: a minute instead of many, and a check still takes two seconds.
const CARGO_DENY: CargoProgram = CargoProgram {
    name: "cargo-deny",
    version: "0.20.2",
    arguments: &["--debug", "--no-default-features"],
};

/// How long an engine for containers may take to start.
const ENGINE_STARTS_MAX: Duration = Duration::from_secs(60);

const OHA: CargoProgram = CargoProgram {
    name: "oha",
    version: "1.16.0",
    arguments: &["--no-default-features", "--features", "rustls"],
};

/// A package of Debian and what it needs beside the base system, each in a fixed version. It is unpacked, not installed.
type DebianPackages = &'static [(&'static str, &'static str)];

const WRK: DebianPackages = &[
    ("wrk", "4.1.0-3+b2"),
    (
        "libluajit-5.1-2",
        "2.1.0~beta3+git20220320+dfsg-4.1+deb12u1",
    ),
];

const HEY: DebianPackages = &[("hey", "0.1.4-2+b4")];

/// The package that is built for goose, which is a library.
const GOOSE: &str = "loadgen/fleet/benches/peers/goose";

/// A Python environment: its folder, and the file with what is in it, in fixed versions.
pub(crate) struct PythonEnvironment {
    home: &'static str,
    packages: &'static str,
}

/// What the Python checkers import: libsodium and a parser of metrics.
pub(crate) const CHECKERS: PythonEnvironment = PythonEnvironment {
    home: "python",
    packages: "e2e/python/requirements.txt",
};

/// What makes hostile requests; much more than the checkers need, so it is apart.
pub(crate) const HOSTILE: PythonEnvironment = PythonEnvironment {
    home: "python-hostile",
    packages: "e2e/python/hostile-requirements.txt",
};

/// The reference portal, its test runner and its linters.
pub(crate) const REFERENCE_PORTAL: PythonEnvironment = PythonEnvironment {
    home: "python-reference-portal",
    packages: "e2e/reference_portal/requirements.txt",
};

/// The k3s stand-in, its test runner and its linters.
pub(crate) const CLUSTER: PythonEnvironment = PythonEnvironment {
    home: "python-cluster",
    packages: "e2e/cluster/requirements.txt",
};

/// What k6 and Locust are.
const PEERS: PythonEnvironment = PythonEnvironment {
    home: "python-peers",
    packages: "loadgen/fleet/benches/peers/requirements.txt",
};

/// A load generator that others make, which ours is measured beside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    Wrk,
    Oha,
    Hey,
    K6,
    Locust,
    Goose,
}

impl Peer {
    /// Its name and version.
    pub(crate) const fn called(self) -> &'static str {
        match self {
            Peer::Wrk => "wrk 4.1.0",
            Peer::Oha => "oha 1.16.0",
            Peer::Hey => "hey 0.1.4",
            Peer::K6 => "k6 1.1.0",
            Peer::Locust => "Locust 2.47.0",
            Peer::Goose => "goose 0.19.0",
        }
    }

    /// Its program, and the folder of the libraries that it needs beside the system's, if any.
    ///
    /// # Errors
    /// When it cannot be installed.
    pub(crate) fn installed(self, project: &Project) -> Result<(PathBuf, Option<PathBuf>)> {
        let alone = |program: Result<PathBuf>| Ok((program?, None));
        let of_python = |name: &str| Ok(python(project, &PEERS)?.with_file_name(name));
        match self {
            Peer::Wrk => debian(project, WRK),
            Peer::Hey => debian(project, HEY),
            Peer::Oha => alone(cargo(project, &OHA)),
            Peer::K6 => alone(of_python("k6")),
            Peer::Locust => alone(of_python("locust")),
            Peer::Goose => alone(goose(project)),
        }
    }
}

/// The program `cargo-deny`.
///
/// # Errors
/// When it cannot be installed.
pub(crate) fn cargo_deny(project: &Project) -> Result<PathBuf> {
    cargo(project, &CARGO_DENY)
}

/// A search path with Kubernetes, etcd and SeaweedFS. `KUBEBUILDER_ASSETS` comes first; conda-forge supplies what is missing.
///
/// # Errors
/// When a binary is missing and cannot be installed.
pub(crate) fn kubernetes(project: &Project) -> Result<String> {
    const BINARIES: &str = "kube-apiserver kube-controller-manager kubectl etcd etcdctl weed";
    const PACKAGES: [&str; 4] = [
        "kubernetes-server=1.34.3",
        "kubernetes-client=1.34.3",
        "etcd=3.4.16",
        "seaweedfs=4.18",
    ];
    let home = project.tools.join("kubernetes-1.34.3");
    let mut path = home.join("bin").display().to_string();
    #[expect(
        clippy::disallowed_methods,
        reason = "the variable that envtest has established"
    )]
    if let Ok(assets) = std::env::var("KUBEBUILDER_ASSETS") {
        path = format!("{assets}:{path}");
    }
    let find = format!("PATH=$0:$PATH; for name in {BINARIES}; do command -v $name || exit; done");
    if !project
        .run(
            "find kubernetes",
            Command::new("sh").args(["-c", &find, &path]),
        )?
        .success
    {
        let mut install = Command::new("micromamba");
        install
            .args([
                "create",
                "--yes",
                "--quiet",
                "--override-channels",
                "--channel=conda-forge",
                "--prefix",
            ])
            .arg(&home)
            .args(PACKAGES)
            .env("MAMBA_ROOT_PREFIX", project.tools.join("mamba"))
            .env("MAMBA_REGISTER_ENVS", "false");
        project
            .run("install kubernetes", &mut install)
            .and_then(|done| done.ok("micromamba failed"))
            .with_context(|| {
                format!("install micromamba, or put these into KUBEBUILDER_ASSETS: {BINARIES}")
            })?;
    }
    Ok(path)
}

/// An engine for containers that runs. One that was started here ends with this.
pub(crate) struct Engine(Option<Child>);

impl Drop for Engine {
    fn drop(&mut self) {
        if let Some(mut started) = self.0.take() {
            let _ = kill_process(Pid::from_child(&started), Signal::TERM);
            let _ = started.wait();
        }
    }
}

/// An engine for containers, and what makes their images. Both are the system's own: an engine cannot be unpacked into a folder.
///
/// # Errors
/// When they cannot be installed, or the engine does not start.
pub(crate) fn containers(project: &Project) -> Result<Engine> {
    const PACKAGES: [&str; 2] = ["docker.io", "mmdebstrap"];
    let succeeds = |words: &[&str]| {
        let mut command = Command::new(words[0]);
        let done = project.run(words[0], command.args(&words[1..]));
        done.is_ok_and(|done| done.success)
    };
    if !succeeds(&["which", "docker", "dockerd", "mmdebstrap"]) {
        eprintln!("xtask: installing {}", PACKAGES.join(" and "));
        for words in [
            &["update"][..],
            &["install", "--yes", "--no-install-recommends"],
        ] {
            let mut install = Command::new("apt-get");
            install
                .arg("--quiet")
                .args(words)
                .env("DEBIAN_FRONTEND", "noninteractive");
            if words[0] == "install" {
                install.args(PACKAGES);
            }
            project
                .run("install containers", &mut install)?
                .ok("apt-get could not install docker.io and mmdebstrap")?;
        }
    }
    let answers = || succeeds(&["docker", "info"]);
    if answers() {
        return Ok(Engine(None));
    }
    eprintln!("xtask: starting dockerd");
    let log = project.logs.join("dockerd.log");
    let out = fs::File::create(&log).with_context(|| format!("create {}", log.display()))?;
    let started = Command::new("dockerd")
        .stdin(Stdio::null())
        .stdout(out.try_clone()?)
        .stderr(out)
        .spawn()
        .context("start dockerd")?;
    let engine = Engine(Some(started));
    let waited = Stopwatch::start();
    while !answers() {
        if waited.passed() > ENGINE_STARTS_MAX {
            bail!("dockerd does not answer; {} says why", log.display());
        }
        std::thread::park_timeout(Duration::from_millis(200));
    }
    Ok(engine)
}

fn cargo(project: &Project, wanted: &CargoProgram) -> Result<PathBuf> {
    let CargoProgram {
        name,
        version,
        arguments,
    } = wanted;
    let home = project.tools.join(format!("{name}-{version}"));
    let program = home.join("bin").join(name);
    if program.is_file() {
        return Ok(program);
    }
    eprintln!("xtask: installing {name} {version} into {}", home.display());
    let build = project.tools.join("build");
    let mut install = Command::new("cargo");
    install
        .args(["install", name, "--locked", "--version", version])
        .args(*arguments)
        .arg("--root")
        .arg(&home)
        .arg("--target-dir")
        .arg(&build)
        .env("CARGO_PROFILE_DEV_DEBUG", "0");
    project
        .run(&format!("install {name}"), &mut install)?
        .ok(&format!("{name} could not be installed"))?;
    fs::remove_dir_all(&build).with_context(|| format!("remove {}", build.display()))?;
    Ok(program)
}

/// A program of Debian's, unpacked into a folder of its own, and the folder of the libraries beside it.
fn debian(project: &Project, packages: DebianPackages) -> Result<(PathBuf, Option<PathBuf>)> {
    let [(name, version), ..] = packages else {
        bail!("no package is named");
    };
    let home = project.tools.join(format!("{name}-{version}"));
    let program = home.join("usr/bin").join(name);
    let libraries = home.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    let installed = Ok((program, Some(libraries)));
    if home.is_dir() {
        return installed;
    }
    eprintln!("xtask: unpacking {name} {version} into {}", home.display());
    let half = project.tools.join(format!("{name}-half"));
    if half.is_dir() {
        fs::remove_dir_all(&half).with_context(|| format!("remove {}", half.display()))?;
    }
    fs::create_dir_all(&half).with_context(|| format!("create {}", half.display()))?;
    let mut download = Command::new("env");
    download
        .arg(format!("--chdir={}", half.display()))
        .args(["apt-get", "download", "--quiet"])
        .args(
            packages
                .iter()
                .map(|(name, version)| format!("{name}={version}")),
        );
    project
        .run(&format!("download {name}"), &mut download)?
        .ok(&format!("apt-get could not download {name} {version}"))?;
    for file in fs::read_dir(&half)?.flatten() {
        let mut unpack = Command::new("dpkg-deb");
        unpack.arg("--extract").arg(file.path()).arg(&half);
        project
            .run(&format!("unpack {name}"), &mut unpack)?
            .ok(&format!("dpkg-deb could not unpack {name}"))?;
    }
    // Last: what was interrupted half-way is unpacked again.
    fs::rename(&half, &home).with_context(|| format!("rename {}", half.display()))?;
    installed
}

/// The program that is made of goose; cargo sees whether it is there.
fn goose(project: &Project) -> Result<PathBuf> {
    eprintln!("xtask: building the peer of goose …");
    let build = project.tools.join("goose");
    let mut cargo = Command::new("cargo");
    cargo
        .args(["build", "--release", "--locked", "--manifest-path"])
        .arg(project.root.join(GOOSE).join("Cargo.toml"))
        .arg("--target-dir")
        .arg(&build);
    project
        .run("build goose", &mut cargo)?
        .ok("the peer of goose does not build")?;
    Ok(build.join("release/peer-goose"))
}

/// A Python with its packages, in an environment of its own.
///
/// # Errors
/// When there is no `python3` with `venv`, or a package cannot be installed.
pub(crate) fn python(project: &Project, environment: &PythonEnvironment) -> Result<PathBuf> {
    let home = project.tools.join(environment.home);
    let program = home.join("bin/python");
    let stamp = home.join("packages");
    let list = project.root.join(environment.packages);
    let wanted = fs::read_to_string(&list).with_context(|| format!("read {}", list.display()))?;
    if program.is_file() && fs::read_to_string(&stamp).is_ok_and(|found| found == wanted) {
        return Ok(program);
    }
    eprintln!("xtask: making a Python environment in {}", home.display());
    let mut venv = Command::new("python3");
    venv.args(["-m", "venv", "--clear"]).arg(&home);
    project
        .run("install python", &mut venv)?
        .ok("python3 -m venv failed (Debian: apt-get install python3-venv)")?;
    let mut pip = Command::new(&program);
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--requirement",
    ])
    .arg(&list);
    project
        .run("install python packages", &mut pip)?
        .ok("pip install failed")?;
    // Written last: an environment that was interrupted half-way is made again.
    fs::write(&stamp, wanted).with_context(|| format!("write {}", stamp.display()))?;
    Ok(program)
}
