//! The unit results of systemd.exec(5), produced by the real systemd, and whether the agent starts
//! nginx after each.

use crate::containers::{Host, IMAGE};

const RESTART: &str = "systemctl restart nginx";
const STOP: &str = "systemctl stop nginx";
const SIGNAL: &str = "systemctl kill --kill-whom=main nginx --signal";
/// A container may have no memory controller, so this records a kill as systemd-oomd does. systemd
/// notices it when a process of the unit exits, and stops the master process as after the kernel's.
const OOM_KILL: &str = r#"cd /sys/fs/cgroup/system.slice/nginx.service &&
    perl -e 'my @a = (".", "user.oomd_ooms", "1"); syscall(`uname -m` =~ /x86/ ? 188 : 5, @a, 1, 0) == 0 or die $!' &&
    systemd-run --quiet sh -c "echo 0 > $PWD/cgroup.procs; sleep 1 &""#;

/// Runs `script` with these unit settings, and waits until nginx is down with `result`.
fn provoke(host: &Host, result: &str, settings: &str, script: &str) {
    host.sh(&format!(
        "systemctl reset-failed; printf '[Service]\\n{settings}\\n' | systemctl edit --stdin nginx; {script}; true"
    ));
    host.wait_until(&format!("nginx is down with {result}"), |host| {
        let unit = host.sh("systemctl show nginx -p Result -p ActiveState");
        unit.contains(&format!("={result}"))
            && (unit.contains("=failed") || unit.contains("=inactive"))
    });
}

// rules SVC-4, CHK-13
#[test]
fn only_a_requested_stop_keeps_nginx_down() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\n");
    host.create_certificate("example.org");
    host.configure_site(&["web.example.com"], &[]);
    host.run();
    for (result, settings, script) in [
        ("oom-kill", "", OOM_KILL),
        ("signal", "", &format!("{SIGNAL} KILL")),
        ("watchdog", "WatchdogSec=1", RESTART),
        ("exit-code", "ExecStartPre=false", RESTART),
        (
            "timeout",
            r"ExecStartPre=sleep 99\nTimeoutStartSec=1",
            RESTART,
        ),
        ("resources", "EnvironmentFile=/missing", RESTART),
        (
            "protocol",
            r"Type=notify\nExecStart=\nExecStart=true",
            RESTART,
        ),
        ("exec-condition", "ExecCondition=false", RESTART),
        (
            "start-limit-hit",
            r"[Unit]\nStartLimitIntervalSec=1h\nStartLimitBurst=1",
            &format!("{RESTART}; {RESTART}"),
        ),
    ] {
        provoke(&host, result, settings, script);
        let status = host.sh("opensource-agent status; echo $?");
        assert!(
            status.contains("nginx: not running") && status.ends_with('3'),
            "{status}"
        );
        host.sh(r"printf '[Unit]\nStartLimitIntervalSec=0\n' | systemctl edit --stdin nginx");
        host.forget_crashes();
        host.run();
        assert_eq!(host.reported_status("nginx"), "success", "{result}");
        assert_eq!(host.status("https://web.example.com/"), 200, "{result}");
    }

    provoke(&host, "timeout", "RuntimeMaxSec=2", RESTART);
    let invocation = || host.sh("systemctl show nginx -p InvocationID");
    let expired = invocation();
    host.run();
    assert_ne!(invocation(), expired);

    for (result, settings) in [
        ("success", ""),
        ("exit-code", r"ExecStop=\nExecStop=false"),
        ("signal", r"ExecStop=\nKillSignal=SIGKILL"),
        (
            "timeout",
            r"ExecStop=sleep 99\nTimeoutStopSec=1\nRuntimeMaxSec=1h",
        ),
    ] {
        provoke(&host, result, settings, &format!("{RESTART}; {STOP}"));
        host.assert_suspended("nginx", "was stopped");
    }
}
