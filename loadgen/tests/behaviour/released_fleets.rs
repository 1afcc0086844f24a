//! A fleet that a release has stored on both sides goes on with the same agents.
//!
//! Each archive has the file of `mock-portal serve --data portal.data > ready.json`, that ready
//! line, and the directory of `loadgen run s.toml --identities kept`. That run had the test's five
//! agents and document, and the portal's control API.

use std::path::Path;

use protocol::endpoint::Endpoint;

use super::portal::Portal;
use super::program::{DOCUMENT, TestDir, small_scenario};

#[test]
fn fleet_of_each_release_syncs_without_enrolling() {
    for release in ["0.8.0", "0.9.0"] {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
        let archive = fixtures.join(format!("fleet-{release}.tar.gz"));
        let dir = TestDir::with_scenario(&small_scenario(&format!(
            "{DOCUMENT}
            [[expect]]
            share = {{ endpoint = 'sync', outcome = 'ok', at_least = '100%' }}"
        )));
        let mut unpack = dir.shell(r#"tar -xzf "$0""#);
        assert!(unpack.arg(archive).status().unwrap().success());

        let portal = Portal::with_data(&dir.path("portal.data"));
        let before = portal.agents();
        assert_eq!(before.len(), 5, "{release}");
        let output = dir.run_with_identities(&portal, &["--release-key=ready.json"]);
        output.assert_verdict(0, "PASS");
        let requests = dir.result().account;
        assert_eq!(requests.endpoint(Endpoint::Enroll).started, 0);

        let after = portal.agents();
        assert_eq!(after.len(), 5, "{release}");
        for (before, after) in before.iter().zip(&after) {
            for field in ["id", "cluster_id", "node_name", "enrolled_at"] {
                assert_eq!(before[field].as_str().unwrap(), after[field], "{release}");
            }
            assert_eq!(after["applied_generation"], 1, "{release}");
            assert!(after["reports"].as_u64() > before["reports"].as_u64());
        }
    }
}
