//! The tiers that are written in Python: the reference portal, the dashboards, the real cluster and
//! the virtual firmware.

use std::process::Command;

use anyhow::{Context as _, Result};

use super::count::{failed_tests, number_before};
use super::{MissingTool, Outcome};
use crate::binaries::Build;
use crate::dist::tools::Tools;
use crate::project::Project;
use crate::test_agents;
use crate::tools::{self, PythonEnvironment};

const REFERENCE_PORTAL: &str = "e2e/reference_portal";
const REFERENCE_AGENT: &str = "e2e/reference_agent";
const MUTATION: &str = "e2e/mutation";
const FIRMWARE: &str = "e2e/firmware";
const DASHBOARDS: &str = "e2e/dashboards";
const CLUSTER: &str = "e2e/cluster";
const RELEASE: &str = "e2e/release";

const FINDINGS: &str = "tests/test_findings.py";
const INCIDENTS: &str = "tests/test_incidents.py";
/// The test that runs every case against `pbx-agent`. It starts over 300 agents at once, which
/// keeps two cores busy.
const ALL_CASES: &str = "test_pbx_agent_passes";

pub(super) fn lint(project: &Project) -> Result<Outcome> {
    let packages = [
        (REFERENCE_PORTAL, &tools::REFERENCE_PORTAL),
        (REFERENCE_AGENT, &tools::REFERENCE_PORTAL),
        (MUTATION, &tools::MUTATION),
        (CLUSTER, &tools::CLUSTER),
        (DASHBOARDS, &tools::DASHBOARDS),
        (FIRMWARE, &tools::CLUSTER),
        (RELEASE, &tools::RELEASE),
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
                .ensure_success(&format!("{name} failed"))?;
        }
    }
    Ok(Outcome::all_passed(passed, "checks"))
}

pub(super) fn own_portal(project: &Project) -> Result<Outcome> {
    Build::Plain.binary(project, "pbx-agent")?;
    // The tests mostly wait, so more of them than there are cores can run at once.
    let arguments = [
        "--numprocesses=5",
        "--dist=worksteal",
        &format!("--ignore={REFERENCE_PORTAL}/{FINDINGS}"),
        &format!("--ignore={REFERENCE_PORTAL}/{INCIDENTS}"),
        REFERENCE_PORTAL,
    ];
    with_reference_portal(project, "own-portal", &arguments)
}

pub(super) fn tutorials(project: &Project) -> Result<Outcome> {
    Build::Plain.binary(project, "pbx-agent")?;
    Build::Plain.binary(project, "opensource-agent")?;
    let tests = format!("{REFERENCE_PORTAL}/tests/tutorials.py");
    let examples = format!("{REFERENCE_PORTAL}/tests/marked_examples.py");
    let arguments = ["--numprocesses=2", "--dist=worksteal", &tests, &examples];
    with_loadgen(
        project,
        "tutorials",
        &["bash", "curl", "jq"],
        &tools::REFERENCE_PORTAL,
        &arguments,
    )
}

pub(super) fn findings(project: &Project) -> Result<Outcome> {
    let (postgres, _temporary) = tools::postgresql(project).map_err(MissingTool)?;
    let postgres = format!("--postgres={}", postgres.display());
    let tests = format!("{REFERENCE_PORTAL}/{FINDINGS}");
    let incidents = format!("{REFERENCE_PORTAL}/{INCIDENTS}");
    with_reference_portal(project, "findings", &[&postgres, &tests, &incidents])
}

pub(super) fn front_ends(project: &Project) -> Result<Outcome> {
    let directory = tools::front_ends(project).map_err(MissingTool)?;
    let programs = format!("--front-ends={}", directory.display());
    let tests = format!("{REFERENCE_PORTAL}/tests/front_ends.py");
    with_reference_portal(project, "front-ends", &[&programs, &tests])
}

fn with_reference_portal(project: &Project, name: &str, arguments: &[&str]) -> Result<Outcome> {
    let programs = ["nginx", "openssl"];
    with_loadgen(
        project,
        name,
        &programs,
        &tools::REFERENCE_PORTAL,
        arguments,
    )
}

/// Most of these tests wait, so many run at once. [`ALL_CASES`] runs after them, on its own.
pub(super) fn own_agent(project: &Project) -> Result<Outcome> {
    Build::Plain.binary(project, "pbx-agent")?;
    Build::Plain.binary(project, "opensource-agent")?;
    let agent = format!(
        "--lab-agent={}",
        Build::Lab.binary(project, "pbx-agent")?.display()
    );
    let run_tests = |log: &str, arguments: &[&str]| {
        let arguments = [&[agent.as_str()], arguments].concat();
        with_loadgen(
            project,
            log,
            &["setsid"],
            &tools::REFERENCE_PORTAL,
            &arguments,
        )
    };
    let small_tests = [
        "--numprocesses=12",
        "--dist=worksteal",
        "-k",
        &format!("not {ALL_CASES}"),
        REFERENCE_AGENT,
    ];
    let outcome = run_tests("own-agent", &small_tests)?;
    let Outcome::Ran(mut count) = outcome else {
        return Ok(outcome);
    };
    if let Outcome::Ran(added) =
        run_tests("own-agent all cases", &["-k", ALL_CASES, REFERENCE_AGENT])?
    {
        count.passed += added.passed;
    }
    Ok(Outcome::Ran(count))
}

pub(super) fn shipped_scenarios(project: &Project) -> Result<Outcome> {
    Build::Plain.binary(project, "opensource-agent")?;
    let agents = test_agents::build(project, &test_agents::UPDATES, test_agents::Timers::Scaled)?;
    with_loadgen(
        project,
        "shipped-scenarios",
        &["setsid"],
        &tools::REFERENCE_PORTAL,
        &[
            &format!("--builds={}", agents.display()),
            &format!("{REFERENCE_AGENT}/tests/shipped_scenarios.py"),
        ],
    )
}

pub(super) fn dashboards(project: &Project) -> Result<Outcome> {
    Build::Plain.binary(project, "pbx-agent")?;
    Build::Plain.binary(project, "opensource-agent")?;
    with_loadgen(
        project,
        "dashboards",
        &[
            "chromium",
            "chromedriver",
            "prometheus",
            "promtool",
            "prometheus-node-exporter",
            "prometheus-alertmanager",
        ],
        &tools::DASHBOARDS,
        &[DASHBOARDS],
    )
}

pub(super) fn mutation_tool(project: &Project) -> Result<Outcome> {
    let mut pytest = command(project, &tools::MUTATION)?;
    run(project, "mutation-tool", pytest.arg(MUTATION))
}

/// Runs some of the tests of the release tools, and adds them to a tier's outcome so far.
pub(super) fn add_release_tests(
    project: &Project,
    outcome: Outcome,
    name: &str,
    files: &[&str],
) -> Result<Outcome> {
    let Outcome::Ran(mut count) = outcome else {
        return Ok(outcome);
    };
    Build::Plain.binary(project, "mock-portal")?;
    let tool = Build::Plain.binary(project, "pbx-release")?;
    let binaries = tool.parent().context("pbx-release has no directory")?;
    let mut pytest = command(project, &tools::RELEASE)?;
    pytest
        // With captured output, the long test of the guide would look hung.
        .arg("--capture=no")
        .args(files.iter().map(|file| format!("{RELEASE}/{file}")))
        .arg(format!("--binaries={}", binaries.display()));
    if let Outcome::Ran(added) = run(project, name, &mut pytest)? {
        count.passed += added.passed;
    }
    Ok(Outcome::Ran(count))
}

pub(super) fn binstall(project: &Project) -> Result<Outcome> {
    let binaries = Tools {
        loadgen: Build::Plain.binary(project, "loadgen")?,
        portal: Build::Plain.binary(project, "mock-portal")?,
        release: Build::Plain.binary(project, "pbx-release")?,
    };
    let dist = tempfile::tempdir_in(&project.target)?;
    let archive = binaries.pack(project, dist.path(), true)?.archive;
    let binstall = tools::cargo(project, &tools::CARGO_BINSTALL)?;
    let directory = binstall
        .parent()
        .context("cargo-binstall has no directory")?;
    let mut pytest = command(project, &tools::RELEASE)?;
    pytest
        .arg(format!("{RELEASE}/test_binstall.py"))
        .arg(format!("--binaries={}", directory.display()))
        .arg(format!("--archive={}", dist.path().join(archive).display()));
    run(project, "binstall", &mut pytest)
}

pub(super) fn firmware(project: &Project) -> Result<Outcome> {
    in_virtual_machine(project, "firmware", FIRMWARE)
}

pub(super) fn firmware_smoke(project: &Project) -> Result<Outcome> {
    let test = format!("{FIRMWARE}/tests/test_firmware.py::test_good_upgrade");
    in_virtual_machine(project, "firmware-smoke", &test)
}

fn in_virtual_machine(project: &Project, tier: &str, tests: &str) -> Result<Outcome> {
    const PACKAGES: &str = "qemu-system-x86 ovmf mmdebstrap debian-archive-keyring erofs-utils mtools dosfstools gdisk e2fsprogs \
                            cpio kmod xz-utils binutils iproute2";
    let check = format!("[ $(id -u) = 0 ] && dpkg --status {PACKAGES}");
    let probe = project.run("find qemu", Command::new("sh").args(["-c", &check]))?;
    if !probe.success {
        return Ok(Outcome::NotRun(format!(
            "run as root, and install {PACKAGES}"
        )));
    }
    let agent = Build::Lab.binary(project, "pbx-agent")?;
    let portal = Build::Plain.binary(project, "mock-portal")?;
    let mut pytest = command(project, &tools::CLUSTER)?;
    // The tests share one machine, so a failure would spoil the rest.
    pytest
        .args(["--exitfirst", tests])
        .arg(format!("--agent={}", agent.display()))
        .arg(format!("--portal={}", portal.display()))
        .arg(format!("--cache={}", project.tools.display()));
    run(project, tier, &mut pytest)
}

fn with_loadgen(
    project: &Project,
    tier: &str,
    programs: &[&str],
    environment: &PythonEnvironment,
    arguments: &[&str],
) -> Result<Outcome> {
    let find = "PATH=$PATH:/usr/sbin; for name; do command -v $name || exit; done";
    let probe = project.run(
        "find programs",
        Command::new("sh").args(["-c", find, "sh"]).args(programs),
    )?;
    if !probe.success {
        return Ok(Outcome::NotRun(format!("install {}", programs.join(", "))));
    }
    let mut pytest = Command::new(tools::python(project, environment)?);
    Build::Plain.binary(project, "mock-portal")?;
    let loadgen = Build::Plain.binary(project, "loadgen")?;
    let binaries = loadgen
        .parent()
        .context("the loadgen path has no parent directory")?;
    pytest
        .args(["-m", "pytest", "--quiet"])
        // Repeat a test only if loadgen itself reported that the machine was too busy for a
        // verdict.
        .args([
            "--reruns=2",
            "--only-rerun=OVERLOADED the generator|or an idle machine",
        ])
        .args(arguments)
        .arg(format!("--binaries={}", binaries.display()));
    run(project, tier, &mut pytest)
}

pub(super) fn cluster(project: &Project) -> Result<Outcome> {
    with_cluster(
        project,
        "cluster",
        tools::kubernetes,
        &["-m", "pytest", CLUSTER],
    )
}

pub(super) fn kubelet(project: &Project) -> Result<Outcome> {
    with_kubelet(project, "kubelet", "")
}

pub(super) fn kubelet_smoke(project: &Project) -> Result<Outcome> {
    with_kubelet(project, "kubelet-smoke", "test_drain_evicts_each_pod_once")
}

fn with_kubelet(project: &Project, tier: &str, filter: &str) -> Result<Outcome> {
    let tests = format!("{CLUSTER}/tests/kubelet");
    isolated(project, tier, tools::kubelet, &[&tests, "-k", filter])
}

pub(super) fn k3s(project: &Project) -> Result<Outcome> {
    #[expect(clippy::disallowed_methods, reason = "the user supplies the binary")]
    let binary = std::env::var_os("K3S_BIN").filter(|it| !it.is_empty());
    let Some(binary) = binary else {
        return Ok(Outcome::NotRun("set K3S_BIN to a k3s binary".to_owned()));
    };
    let binary = std::fs::canonicalize(binary).context("cannot find the file in K3S_BIN")?;
    let check = "PATH=$PATH:/usr/sbin; [ $(id -u) = 0 ] || exit; \
                 for name in /lib/systemd/systemd dbus-daemon containerd ip openssl pgrep; do command -v $name || exit; done";
    let probe = project.run("find systemd", Command::new("sh").args(["-c", check]))?;
    if !probe.success {
        return Ok(Outcome::NotRun(
            "run as root, and install systemd dbus containerd iproute2 openssl procps".to_owned(),
        ));
    }
    isolated(
        project,
        "k3s",
        tools::kubernetes,
        &[
            &format!("{CLUSTER}/tests/test_facts.py"),
            &format!("{CLUSTER}/tests/test_lost_server.py"),
            &format!("{CLUSTER}/tests/k3s"),
            &format!("--k3s={}", binary.display()),
            // The servers mostly wait for elections, so two clusters run at once.
            "--numprocesses=2",
            "--dist=loadfile",
        ],
    )
}

fn isolated(
    project: &Project,
    tier: &str,
    assets: fn(&Project) -> Result<String>,
    arguments: &[&str],
) -> Result<Outcome> {
    let python = tools::python(project, &tools::CLUSTER)?
        .display()
        .to_string();
    let isolate = format!("{CLUSTER}/isolate.py");
    let pytest: &[&str] = &[&isolate, &python, "-m", "pytest"];
    with_cluster(project, tier, assets, &[pytest, arguments].concat())
}

fn with_cluster(
    project: &Project,
    tier: &str,
    assets: fn(&Project) -> Result<String>,
    arguments: &[&str],
) -> Result<Outcome> {
    let assets = assets(project).map_err(MissingTool)?;
    let mut pytest = Command::new(tools::python(project, &tools::CLUSTER)?);
    let agent = Build::Lab.binary(project, "pbx-agent")?;
    let loadgen = Build::Plain.binary(project, "loadgen")?;
    let portal = Build::Plain.binary(project, "mock-portal")?;
    pytest
        .args(arguments)
        .args(["--quiet", "--tb=short"])
        .arg(format!("--assets={assets}"))
        .arg(format!("--agent={}", agent.display()))
        .arg(format!("--loadgen={}", loadgen.display()))
        .arg(format!("--portal={}", portal.display()));
    run(project, tier, &mut pytest)
}

/// The command for pytest in `environment`, with brief output.
pub(super) fn command(project: &Project, environment: &PythonEnvironment) -> Result<Command> {
    let mut pytest = Command::new(tools::python(project, environment)?);
    pytest.args(["-m", "pytest", "--quiet", "--tb=short"]);
    Ok(pytest)
}

pub(super) fn run(project: &Project, tier: &str, pytest: &mut Command) -> Result<Outcome> {
    let output = project.run(tier, pytest)?;
    let failure = format!("pytest failed [{}]", failed_tests(&output.text).join(", "));
    let output = output.ensure_success(&failure)?;
    let passed = number_before(output.text.lines().last().unwrap_or_default(), "passed");
    Ok(Outcome::all_passed(passed, "tests"))
}
