//! An operator follows the manual on a real host, and monitors it.

use std::net::UdpSocket;

use serde_json::json;

use crate::containers::{Host, IMAGE};
use crate::lab::TIMEOUT;
use crate::network::kill;

const GUIDE: &str = include_str!("../../../../docs/check-in.md");

fn web_host(settings: &str) -> Host {
    let host = Host::new(&IMAGE, settings);
    host.create_certificate("example.org");
    host.configure_site(&["web.example.com"], &[]);
    host
}

fn guide_between(start: &str, end: &str) -> &'static str {
    let (_, rest) = GUIDE.split_once(start).unwrap();
    rest.split_once(end).unwrap().0
}

// rule ENV-2
#[test]
fn guide_keeps_the_key_from_other_logins() {
    let host = web_host("");
    let key = host.sh(". /etc/environment; echo $API_KEY");
    let manager = host.sh(". /etc/environment; echo $MANAGER_URL");
    host.sh("useradd -m guest; chmod 600 /etc/environment");
    let seen_by_guest = || {
        host.sh("su - guest -c 'env; cat /etc/opensource-agent/*; systemctl show opensource-agent'")
    };
    let status = || host.sh("opensource-agent status; true");
    assert!(seen_by_guest().contains(&key));
    assert!(status().contains("/etc/environment has API_KEY"));

    host.sh("echo SITE_ID=7 > /etc/environment");
    let commands = guide_between("_amd64.deb\n", "systemctl enable");
    host.sh(&commands
        .replace('…', &key)
        .replace("https://manager.example.com", &manager));
    host.run();
    assert_eq!(host.status("https://web.example.com/"), 200);
    host.sh("su - root -c opensource-agent");
    assert!(!seen_by_guest().contains(&key));
    assert!(!status().contains("API_KEY"));
}

// rule ENV-2
#[test]
fn retry_has_the_variables_of_the_units_drop_ins() {
    let host = web_host("");
    let managed = || {
        let status = host.sh("opensource-agent status; true");
        ["nginx", "dnsmasq"].map(|name| status.contains(&format!("\n{name} ")))
    };
    let retry = || host.sh("AGENT_SERVICES=, SITE_ID=9 opensource-agent retry 2>&1");
    let edit_unit = |settings: &str| {
        host.sh(&format!(
            "printf '[Service]\\n{settings}\\n' | systemctl edit --stdin opensource-agent"
        ));
    };
    assert!(!retry().contains("overrides"));
    assert_eq!(managed(), [true, true]);

    edit_unit("Environment=AGENT_SERVICES=nginx");
    retry();
    assert_eq!(managed(), [true, false]);

    // The unit's own runs print no warning for a file that its drop-in overrides.
    host.sh(
        "echo AGENT_SERVICES=nginx >> /etc/environment; echo AGENT_SERVICES=dnsmasq > /srv/own",
    );
    edit_unit("EnvironmentFile=/srv/own");
    retry();
    assert_eq!(managed(), [false, true]);
    host.run();
    assert!(
        !host
            .sh("journalctl --sync; journalctl -u opensource-agent")
            .contains("overrides")
    );

    let output = host.sh("rm /srv/own; opensource-agent retry 2>&1; echo $?");
    assert!(
        output.contains("/srv/own: No such file") && output.ends_with('2'),
        "{output}"
    );
    assert_eq!(managed(), [false, true]);
}

// rule SVC-15
#[test]
fn long_timeout_for_ssh_does_not_apply_to_udp() {
    let host = web_host("AGENT_SERVICES=nginx\n");
    let backend = UdpSocket::bind((host.backend.ip(), 0)).unwrap();
    backend.set_read_timeout(Some(TIMEOUT)).unwrap();
    let port = backend.local_addr().unwrap().port();
    let streams =
        ["udp", "tcp"].map(|kind| json!({"type": kind, "port": port, "external_port": 5353}));
    host.configure_site(&["web.example.com"], &streams);
    host.sh("mkdir /etc/opensource-agent");
    let apply = |settings: &str| {
        host.write("/etc/opensource-agent/nginx.conf", settings);
        host.run();
        assert_eq!(host.reported_status("nginx"), "success");
    };
    apply(guide_between("```nginx\n", "```"));
    let configuration = host.sh("nginx -T");
    for (listen, has_own_timeout) in [
        ("listen 5353 udp reuseport;", true),
        ("listen 5353;", false),
    ] {
        let (_, rest) = configuration.split_once(listen).unwrap();
        let (server, _) = rest.split_once('}').unwrap();
        assert_eq!(server.contains("proxy_timeout 600000ms;"), has_own_timeout);
    }

    apply("stream { proxy_timeout 1s; }");
    host.sh("systemctl restart nginx; bash -c 'printf ping > /dev/udp/127.0.0.1/5353'");
    assert_eq!(backend.recv(&mut [0; 9]).unwrap(), 4);
    host.wait_until("the session has ended", |host| {
        host.sh("cat /var/log/nginx/stream-access.log")
            .contains("UDP")
    });
}

// rules CHK-13, CMD-13
#[test]
fn crashes_and_expiry_reach_the_metrics_on_a_full_disk_until_the_removal() {
    let host = web_host("AGENT_SERVICES=nginx\nMETRICS_DIR=/srv\n");
    host.sh("mount -t tmpfs -o size=64k tmpfs /srv");
    host.run();
    host.sh("! cat /dev/zero > /srv/log");
    for _ in 0..3 {
        assert_eq!(host.alerting(), [""; 0]);
        kill(&host, "nginx");
        host.run();
    }
    assert_eq!(host.alerting(), ["service_restarting nginx"]);
    let report = host.reported_status("nginx");
    assert!(report.starts_with("failure was down"), "{report}");

    host.sh("systemctl reset-failed; openssl req -x509 -key /etc/ssl/private/example.com.key -subj /CN=example.com \
         -not_before 20200101000000Z -not_after 20200201000000Z -out /etc/ssl/certs/example.com.crt");
    host.run();
    let expected = [
        "certificate_expired /etc/ssl/certs/example.com.crt",
        "service_restarting nginx",
    ];
    assert_eq!(host.alerting(), expected);
    host.sh("mkdir /etc/opensource-agent; echo 'no_such 1;' > /etc/opensource-agent/nginx.conf");
    // The third run only waits for its retry.
    for _ in 0..3 {
        host.run();
        assert_eq!(
            host.alerting(),
            ["change_not_applied nginx", expected[0], expected[1]]
        );
    }
    let metrics = host.sh("cat /srv/opensource-agent.prom");
    assert!(metrics.contains("certificate_expired"), "{metrics}");

    host.write(
        "/root/prerm",
        include_str!("../../../packaging/opensource/deb/prerm"),
    );
    assert_eq!(
        host.sh("sh /root/prerm upgrade && ls /srv"),
        "log\nopensource-agent.prom"
    );
    assert_eq!(host.sh("sh /root/prerm remove && ls /srv"), "log");
}
