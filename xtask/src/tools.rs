//! Installs the external tools that tests need. Each is pinned to a version and cached in the
//! project's tools directory; the rest of the machine is not modified.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::project::{CommandOutput, Project};

/// A tool installed with `cargo install`.
pub(crate) struct CargoTool {
    name: &'static str,
    version: &'static str,
    arguments: &'static [&'static str],
}

/// Checks licences, bans and sources. The features for fetching advisories are disabled, so the
/// checks need no network. A debug build takes one minute instead of many, and a check still takes
/// only two seconds.
pub(crate) const CARGO_DENY: CargoTool = CargoTool {
    name: "cargo-deny",
    version: "0.20.2",
    arguments: &["--debug", "--no-default-features"],
};

/// Version 1.24 needs a newer compiler than this workspace.
pub(crate) const CARGO_BINSTALL: CargoTool = CargoTool {
    name: "cargo-binstall",
    version: "1.16.2",
    arguments: &[
        "--debug",
        "--no-default-features",
        "--features=rustls,fancy-no-backtrace",
    ],
};

pub(crate) const OHA: CargoTool = CargoTool {
    name: "oha",
    version: "1.16.0",
    arguments: &["--no-default-features", "--features", "rustls"],
};

/// A Python virtual environment: its directory name and its pinned requirements file.
pub(crate) struct PythonEnvironment {
    home: &'static str,
    packages: &'static str,
}

/// Dependencies of the Python checkers: libsodium and a metrics parser.
pub(crate) const CHECKERS: PythonEnvironment = PythonEnvironment {
    home: "python",
    packages: "e2e/python/requirements.txt",
};

/// The generator of hostile requests. It is separate because it has far more dependencies than the
/// checkers.
pub(crate) const HOSTILE: PythonEnvironment = PythonEnvironment {
    home: "python-hostile",
    packages: "e2e/python/hostile-requirements.txt",
};

/// The reference portal, its test runner and its linters.
pub(crate) const REFERENCE_PORTAL: PythonEnvironment = PythonEnvironment {
    home: "python-reference-portal",
    packages: "e2e/reference_portal/requirements.txt",
};

/// The mutation tool, its test runner and its linters.
pub(crate) const MUTATION: PythonEnvironment = PythonEnvironment {
    home: "python-mutation",
    packages: "e2e/mutation/requirements.txt",
};

/// Selenium, its test runner and its linter.
pub(crate) const DASHBOARDS: PythonEnvironment = PythonEnvironment {
    home: "python-dashboards",
    packages: "e2e/dashboards/requirements.txt",
};

/// An independent DSSE library, a test runner and linters.
pub(crate) const RELEASE: PythonEnvironment = PythonEnvironment {
    home: "python-release",
    packages: "e2e/release/requirements.txt",
};

/// The k3s stand-in, its test runner and its linters.
pub(crate) const CLUSTER: PythonEnvironment = PythonEnvironment {
    home: "python-cluster",
    packages: "e2e/cluster/requirements.txt",
};

/// Installs the load generators that the benchmarks compare with ours, and returns the paths of
/// wrk, oha and k6.
pub(crate) fn peers(project: &Project) -> Result<[PathBuf; 3]> {
    let home = project.tools.join("wrk-4.2.0-k6-1.2.3");
    let packages = ["wrk=4.2.0", "k6=1.2.3"];
    let directory = pinned(project, &home, &packages, &["wrk", "k6"])?;
    let oha = cargo(project, &OHA)?;
    Ok([directory.join("wrk"), oha, directory.join("k6")])
}

/// Installs mdBook and the link checker lychee if necessary, and returns their directory.
pub(crate) fn manual(project: &Project) -> Result<PathBuf> {
    let home = project.tools.join("mdbook-0.5.2-lychee-0.23.0");
    let packages = ["mdbook=0.5.2", "lychee=0.23.0"];
    pinned(project, &home, &packages, &["mdbook", "lychee"])
}

/// Installs actionlint and ShellCheck if necessary, and returns their directory.
pub(crate) fn workflow_linters(project: &Project) -> Result<PathBuf> {
    let home = project.tools.join("actionlint-1.7.12-shellcheck-0.11.0");
    let packages = ["actionlint=1.7.12", "shellcheck=0.11.0"];
    pinned(project, &home, &packages, &["actionlint", "shellcheck"])
}

/// Installs Traefik and Go if necessary, and returns their directory.
pub(crate) fn front_ends(project: &Project) -> Result<PathBuf> {
    let home = project.tools.join("traefik-3.7.1-go-1.26.3");
    let packages = ["traefik=3.7.1", "go-nocgo=1.26.3"];
    pinned(project, &home, &packages, &["traefik", "go"])
}

/// Checks that the system has nginx and openssl. Nothing is installed.
pub(crate) fn nginx(project: &Project) -> Result<()> {
    let find = "PATH=$PATH:/usr/sbin; command -v nginx && command -v openssl";
    shell(project, "find nginx", find)?.ensure_success("install nginx and openssl")?;
    Ok(())
}

/// Installs PostgreSQL if necessary and returns the directory of its programs.
///
/// Root has to run them as another user, who may not reach the tools directory, and an installation
/// cannot be moved. Root therefore gets a temporary one from the cached packages, which lasts as
/// long as the second value.
pub(crate) fn postgresql(project: &Project) -> Result<(PathBuf, Option<TempDir>)> {
    let is_root = shell(project, "find user", "[ $(id -u) = 0 ]")?.success;
    let temporary = is_root
        .then(|| {
            tempfile::Builder::new()
                .permissions(fs::Permissions::from_mode(0o755))
                .tempdir()
        })
        .transpose()
        .context("create a directory for PostgreSQL")?;
    let home = temporary
        .as_ref()
        .map_or(project.tools.as_path(), TempDir::path)
        .join("postgresql-18.6");
    let directory = pinned(
        project,
        &home,
        &["postgresql=18.6"],
        &["initdb", "postgres"],
    )?;
    Ok((directory, temporary))
}

/// Installs Valgrind if necessary and returns its path.
pub(crate) fn valgrind(project: &Project) -> Result<PathBuf> {
    let home = project.tools.join("valgrind-3.27.1");
    let directory = pinned(project, &home, &["valgrind=3.27.1"], &["valgrind"])?;
    Ok(directory.join("valgrind"))
}

/// Returns a search path with Kubernetes, etcd, SeaweedFS and Helm. `KUBEBUILDER_ASSETS` comes
/// first; missing binaries are installed from conda-forge.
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
    #[expect(clippy::disallowed_methods, reason = "envtest uses the same variable")]
    if let Ok(assets) = std::env::var("KUBEBUILDER_ASSETS") {
        path = format!("{assets}:{path}");
    }
    conda(project, &home, &PACKAGES, BINARIES, &path)?;
    let home = project.tools.join("helm-4.1.3");
    let directory = pinned(project, &home, &["kubernetes-helm=4.1.3"], &["helm"])?;
    Ok(format!("{}:{path}", directory.display()))
}

/// The search path of [`kubernetes`], with a kubelet.
///
/// # Errors
/// When the container runtime is missing, or the kubelet cannot be installed.
pub(crate) fn kubelet(project: &Project) -> Result<String> {
    let find = "PATH=$PATH:/usr/sbin; for name in containerd ctr runc busybox ip /usr/lib/cni/bridge; do command -v $name || exit; done";
    shell(project, "find containerd", find)?.ensure_success(
        "install containerd, runc, containernetworking-plugins, busybox-static and iproute2",
    )?;
    let find = "[ $(id -u) = 0 ] && [ -d /sys/fs/cgroup/memory ]";
    shell(project, "find cgroups", find)?.ensure_success("the kubelet needs root and cgroup v1")?;
    let home = project.tools.join("kubelet-1.34.3");
    let path = format!("{}:{}", kubernetes(project)?, home.join("bin").display());
    conda(
        project,
        &home,
        &["kubernetes-node=1.34.3"],
        "kubelet",
        &path,
    )?;
    Ok(path)
}

/// Installs zig and a Rust toolchain with the macOS target, and returns their directory.
pub(crate) fn macos(project: &Project) -> Result<PathBuf> {
    let home = project.tools.join("macos-1.96");
    let packages = [
        "rust=1.96",
        "rust-std-aarch64-apple-darwin=1.96",
        "zig=0.15.2",
    ];
    pinned(project, &home, &packages, &["zig"])
}

/// Installs packages of conda-forge into `home`, unless it already has all of `programs`. Returns
/// their directory.
fn pinned(project: &Project, home: &Path, packages: &[&str], programs: &[&str]) -> Result<PathBuf> {
    let directory = home.join("bin");
    // Full paths, so that other versions in `PATH` are not taken for these.
    let quoted = |name| format!("'{}'", directory.join(name).display());
    let binaries: Vec<String> = programs.iter().map(quoted).collect();
    conda(project, home, packages, &binaries.join(" "), "")?;
    Ok(directory)
}

/// Installs packages of conda-forge into `home`, unless `path` already has all of `binaries`.
fn conda(
    project: &Project,
    home: &Path,
    packages: &[&str],
    binaries: &str,
    path: &str,
) -> Result<()> {
    let find = format!("PATH=$0:$PATH; for name in {binaries}; do command -v $name || exit; done");
    if !project
        .run(
            "find programs",
            Command::new("sh").args(["-c", &find, path]),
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
            .arg(home)
            .args(packages)
            .env("MAMBA_ROOT_PREFIX", project.tools.join("mamba"))
            .env("MAMBA_REGISTER_ENVS", "false");
        project
            .run("install from conda-forge", &mut install)
            .and_then(|output| output.ensure_success("micromamba failed"))
            .with_context(|| {
                format!("install micromamba, or provide these (those of Kubernetes in KUBEBUILDER_ASSETS): {binaries}")
            })?;
    }
    Ok(())
}

/// Checks that container tests can run. Nothing is installed or started.
///
/// # Errors
/// When Docker does not respond or mmdebstrap is missing.
pub(crate) fn containers(project: &Project) -> Result<()> {
    let find = "command -v mmdebstrap && docker info";
    shell(project, "find docker", find)?
        .ensure_success("install Docker and mmdebstrap, and start dockerd")?;
    Ok(())
}

/// Runs a script with `sh`. `name` names its log.
fn shell(project: &Project, name: &str, script: &str) -> Result<CommandOutput> {
    project.run(name, Command::new("sh").args(["-c", script]))
}

/// Installs a tool if necessary and returns its path.
pub(crate) fn cargo(project: &Project, tool: &CargoTool) -> Result<PathBuf> {
    let CargoTool {
        name,
        version,
        arguments,
    } = tool;
    let home = project.tools.join(format!("{name}-{version}"));
    let binary = home.join("bin").join(name);
    if binary.is_file() {
        return Ok(binary);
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
        .ensure_success(&format!("{name} could not be installed"))?;
    fs::remove_dir_all(&build).with_context(|| format!("remove {}", build.display()))?;
    Ok(binary)
}

/// Creates or reuses a virtual environment and returns its interpreter. Requires `python3` with
/// `venv`.
pub(crate) fn python(project: &Project, environment: &PythonEnvironment) -> Result<PathBuf> {
    // Tiers that run side by side share environments.
    static INSTALLING: Mutex<()> = Mutex::new(());
    let _guard = INSTALLING.lock();
    let home = project.tools.join(environment.home);
    let binary = home.join("bin/python");
    let stamp = home.join("packages");
    let list = project.root.join(environment.packages);
    let requirements =
        fs::read_to_string(&list).with_context(|| format!("read {}", list.display()))?;
    if binary.is_file()
        && fs::read_to_string(&stamp).is_ok_and(|installed| installed == requirements)
    {
        return Ok(binary);
    }
    eprintln!("xtask: creating a Python environment in {}", home.display());
    let mut venv = Command::new("python3");
    venv.args(["-m", "venv", "--clear"]).arg(&home);
    project
        .run("install python", &mut venv)?
        .ensure_success("python3 -m venv failed (Debian: apt-get install python3-venv)")?;
    let mut pip = Command::new(&binary);
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-cache-dir",
        "--requirement",
    ])
    .arg(&list);
    project
        .run("install python packages", &mut pip)?
        .ensure_success("pip install failed")?;
    // Write the stamp last, so that an interrupted installation is repeated.
    fs::write(&stamp, requirements).with_context(|| format!("write {}", stamp.display()))?;
    Ok(binary)
}
