//! The flags and variables of k3s's unit, as a real systemd reports them.

use super::{CONTAINER_BINARY, Node, TIME_SCALE};
use crate::lab::CANARY;

/// Like the unit that k3s's install script writes. The program prints the flags that it got.
const UNIT: &str = "\
[Service]
EnvironmentFile=-/etc/default/%N
EnvironmentFile=-/etc/systemd/system/k3s.service.env
ExecStart=/opt/k3s \\
    server \\
    '--disable=servicelb' $MORE

[Install]
WantedBy=multi-user.target
";
const PROGRAM: &str = "#!/bin/sh\nprintf '%s\\n' \"$@\" > /flags\nexec sleep infinity\n";
const VARIABLES: &str = "/etc/systemd/system/k3s.service.env";

impl Node {
    fn set_k3s_variables(&self, text: &str) {
        let write = format!("printf %s \"$0\" > {VARIABLES}");
        self.exec(&["sh", "-c", &write, text]);
    }

    fn is_healthy(&self) -> bool {
        let status =
            format!("{CONTAINER_BINARY} status --wait --healthy --timeout 5s >&2; echo $?");
        self.exec(&["sh", "-c", &status]) == "0"
    }
}

// rules ENR-14, FILE-20
#[test]
fn unit_that_defeats_the_portal_is_reported_until_it_is_corrected() {
    let node = Node::with(|lab| {
        lab.write("etc/systemd/system/k3s.service", UNIT);
        lab.write_executable("opt/k3s", PROGRAM);
        lab.write(&VARIABLES[1..], &format!("MORE=--token {CANARY}\n"));
        lab.release(CONTAINER_BINARY, TIME_SCALE, "2026.12.1", "1.4.0", "");
        // At this tempo, the wait for k3s's scan of add-on manifests would time out.
        let mut document = lab.document("2026.12.1", "1.4.0", false);
        document["addons"] = serde_json::json!([]);
        lab.set_desired(document);
    });
    node.wait_for_problem(
        "`token` in the command line of k3s.service overrides the portal's token",
    );
    assert!(!node.problems_now().contains(CANARY) && !node.journal().contains(CANARY));
    assert_eq!(
        node.exec(&["find", "/", "-maxdepth", "1", "-name", "flags"]),
        ""
    );

    // The file's token overrides this one.
    node.set_k3s_variables(&format!("K3S_TOKEN='{CANARY}'\n"));
    node.wait_until("the node is healthy", Node::is_healthy);

    // https://github.com/k3s-io/k3s/issues/14085
    node.set_k3s_variables("MORE=--etcd-snapshot-schedule-cron '0 25 * * *'\n");
    node.exec(&["systemctl", "restart", "k3s"]);
    node.wait_for_problem("is `0 25 * * *`, but the portal asked for `0 */6 * * *`");
    assert!(node.exec(&["cat", "/flags"]).ends_with("\n0 25 * * *"));
    assert!(!node.is_healthy());

    node.set_k3s_variables("K3S_DATA_DIR=/data\n");
    node.wait_for_problem("`data-dir` in the variable K3S_DATA_DIR");
    let snapshots = "/data/server/db/snapshots";
    node.exec(&["mkdir", "-p", snapshots]);
    node.exec(&["touch", &format!("{snapshots}/manual-n-1-1700000000")]);
    node.wait_until("the snapshot is noticed", |node| {
        node.status()["last_snapshot"] == "2023-11-14T22:13:20Z"
    });
    assert!(node.is_healthy());
    let listing = node.exec(&[CONTAINER_BINARY, "snapshot", "list", "--source=local"]);
    assert!(listing.contains("manual-n-1-1700000000"), "{listing}");
}
