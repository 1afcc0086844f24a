//! The tiers that are written in Python: the reference portal, the dashboards, the real cluster and the virtual firmware.

use std::process::Command;

use anyhow::{Context as _, Result};

use super::Ending;
use super::count::{Count, number_before};
use crate::programs::Build;
use crate::project::Project;
use crate::tools;

const DIRECTORY: &str = "e2e/reference_portal";

const FIRMWARE: &str = "e2e/firmware";
const DASHBOARDS: &str = "e2e/dashboards";
const CLUSTER: &str = "e2e/cluster";

pub(super) fn lint(project: &Project) -> Result<Ending> {
    let packages = [
        (DIRECTORY, &tools::REFERENCE_PORTAL),
        (CLUSTER, &tools::CLUSTER),
        (DASHBOARDS, &tools::DASHBOARDS),
        (FIRMWARE, &tools::CLUSTER),
    ];
    let checks: [&[&str]; 3] = [
        &["ruff", "check"],
        &["ruff", "format", "--check"],
        &["mypy", "--strict", "--exclude", "/tests/"],
    ];
    let mut passed = 0;
    for (directory, environment) in packages {
        let python = tools::python(project, environment)?;
        // The dashboards have only tests, which need no types.
        for check in checks
            .into_iter()
            .filter(|check| (check[0], directory) != ("mypy", DASHBOARDS))
        {
            passed += 1;
            let name = check.join(" ");
            project
                .run(
                    &name,
                    Command::new(&python).arg("-m").args(check).arg(directory),
                )?
                .ok(&format!("{name} failed"))?;
        }
    }
    Ok(Ending::Ran(Count {
        passed,
        failed: 0,
        what: "checks".to_owned(),
    }))
}

pub(super) fn own_portal(project: &Project) -> Result<Ending> {
    Build::Plain.program(project, "pbx-agent")?;
    // The tests mostly wait, so more of them than there are cores can run at once.
    with_loadgen(
        project,
        "own-portal",
        &["nginx", "openssl"],
        &tools::REFERENCE_PORTAL,
        &["--numprocesses=5", "--dist=worksteal", DIRECTORY],
    )
}

pub(super) fn dashboards(project: &Project) -> Result<Ending> {
    with_loadgen(
        project,
        "dashboards",
        &["chromium", "chromedriver", "prometheus", "promtool"],
        &tools::DASHBOARDS,
        &[DASHBOARDS],
    )
}

pub(super) fn firmware(project: &Project) -> Result<Ending> {
    in_virtual_machine(project, "firmware", FIRMWARE)
}

pub(super) fn firmware_smoke(project: &Project) -> Result<Ending> {
    let test = format!("{FIRMWARE}/tests/test_firmware.py::test_good_upgrade");
    in_virtual_machine(project, "firmware-smoke", &test)
}

fn in_virtual_machine(project: &Project, tier: &str, tests: &str) -> Result<Ending> {
    const PACKAGES: &str = "qemu-system-x86 ovmf mmdebstrap debian-archive-keyring erofs-utils mtools dosfstools gdisk e2fsprogs \
                            cpio kmod xz-utils binutils iproute2";
    let check = format!("[ $(id -u) = 0 ] && dpkg --status {PACKAGES}");
    let found = project.run("find qemu", Command::new("sh").args(["-c", &check]))?;
    if !found.success {
        return Ok(Ending::NotRun(format!(
            "run as root, and install {PACKAGES}"
        )));
    }
    let agent = Build::Lab.program(project, "pbx-agent")?;
    let portal = Build::Plain.program(project, "mock-portal")?;
    let mut pytest = Command::new(tools::python(project, &tools::CLUSTER)?);
    // The tests share one machine, so a failure would spoil the rest.
    pytest
        .args([
            "-m",
            "pytest",
            "--quiet",
            "--tb=short",
            "--exitfirst",
            tests,
        ])
        .arg(format!("--agent={}", agent.display()))
        .arg(format!("--portal={}", portal.display()))
        .arg(format!("--cache={}", project.tools.display()));
    run(project, tier, &mut pytest)
}

fn with_loadgen(
    project: &Project,
    tier: &str,
    programs: &[&str],
    environment: &tools::PythonEnvironment,
    arguments: &[&str],
) -> Result<Ending> {
    let find = "PATH=$PATH:/usr/sbin; for name; do command -v $name || exit; done";
    if !project
        .run(
            "find programs",
            Command::new("sh").args(["-c", find, "sh"]).args(programs),
        )?
        .success
    {
        return Ok(Ending::NotRun(format!("install {}", programs.join(", "))));
    }
    let mut pytest = Command::new(tools::python(project, environment)?);
    Build::Plain.program(project, "mock-portal")?;
    let loadgen = Build::Plain.program(project, "loadgen")?;
    let binaries = loadgen.parent().context("loadgen is in no directory")?;
    pytest
        .args(["-m", "pytest", "--quiet"])
        .args(arguments)
        .arg(format!("--binaries={}", binaries.display()));
    run(project, tier, &mut pytest)
}

pub(super) fn cluster(project: &Project) -> Result<Ending> {
    with_cluster(
        project,
        "cluster",
        tools::kubernetes,
        &["-m", "pytest", CLUSTER],
    )
}

pub(super) fn kubelet(project: &Project) -> Result<Ending> {
    with_kubelet(project, "kubelet", "")
}

pub(super) fn kubelet_smoke(project: &Project) -> Result<Ending> {
    with_kubelet(project, "kubelet-smoke", "test_drain_evicts_each_pod_once")
}

fn with_kubelet(project: &Project, tier: &str, filter: &str) -> Result<Ending> {
    let python = tools::python(project, &tools::CLUSTER)?
        .display()
        .to_string();
    let (isolate, tests) = (
        format!("{CLUSTER}/isolate.py"),
        format!("{CLUSTER}/tests/kubelet"),
    );
    with_cluster(
        project,
        tier,
        tools::kubelet,
        &[&isolate, &python, "-m", "pytest", &tests, "-k", filter],
    )
}

fn with_cluster(
    project: &Project,
    tier: &str,
    assets: fn(&Project) -> Result<String>,
    arguments: &[&str],
) -> Result<Ending> {
    let assets = match assets(project) {
        Ok(assets) => assets,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut pytest = Command::new(tools::python(project, &tools::CLUSTER)?);
    pytest
        .args(arguments)
        .args(["--quiet", "--tb=short"])
        .arg(format!("--assets={assets}"))
        .arg(format!(
            "--agent={}",
            Build::Lab.program(project, "pbx-agent")?.display()
        ))
        .arg(format!(
            "--loadgen={}",
            Build::Plain.program(project, "loadgen")?.display()
        ))
        .arg(format!(
            "--portal={}",
            Build::Plain.program(project, "mock-portal")?.display()
        ));
    run(project, tier, &mut pytest)
}

fn run(project: &Project, tier: &str, pytest: &mut Command) -> Result<Ending> {
    let done = project.run(tier, pytest)?.ok("pytest failed")?;
    Ok(Ending::Ran(Count {
        passed: number_before(done.text.lines().last().unwrap_or_default(), "passed"),
        failed: 0,
        what: "tests".to_owned(),
    }))
}
