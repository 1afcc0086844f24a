//! The operator's own settings, as editors and configuration management write them.

use std::fs;
use std::os::unix::fs::symlink;

use crate::lab::Lab;

const LOCAL: &str = "etc/opensource-agent/postfix-main.cf";
const MAIN_CF: &str = "etc/postfix/main.cf";

// rule SVC-15
#[test]
fn local_settings_are_merged_or_rejected_whole() {
    let lab = Lab::new();
    lab.install_mail();
    lab.portal.manager.set_mail(Default::default());
    let run = || {
        let output = lab.run_with(&[("AGENT_SERVICES", "mail")]);
        (lab.read(MAIN_CF), output.stderr)
    };
    let plain = run().0;
    lab.write(LOCAL, "biff=yes\nmynetworks = a,\n\tb\n");
    let merged = run().0;
    assert!(
        merged.ends_with("\nbiff=yes\nmynetworks = a,\n\tb\n"),
        "{merged}"
    );
    assert!(!merged.contains("biff = no") && !merged.contains("mynetworks = 127"));

    let rows: [(&[u8], &str); 8] = [
        (b"\xef\xbb\xbfbiff=yes\r\nmynetworks = a,\r\n\tb", ""),
        (b"# B\xe4r\rbiff=yes\r\rmynetworks = a,\r # c\r\tb\r", ""),
        (
            b"biff=no\r\nrelayhost canary\n",
            "line 2 of /etc/opensource-agent/postfix-main.cf",
        ),
        (b"  biff = no\n", "start the line with"),
        (b"two words = no\n", "start the line with"),
        (b"\xff\xfeb\0=\0n\0", "UTF-8"),
        (b"a = canary\xe4", "UTF-8"),
        (&vec![b'#'; 2 << 20], "larger than 1 MiB"),
    ];
    for (content, error) in rows {
        fs::write(lab.path(LOCAL), content).unwrap();
        let (main_cf, log) = run();
        assert_eq!(main_cf, merged);
        assert_eq!(log.is_empty(), error.is_empty(), "{log}");
        assert!(log.contains(error) && !log.contains("canary"), "{log}");
    }

    fs::remove_file(lab.path(LOCAL)).unwrap();
    symlink(lab.path("linked"), lab.path(LOCAL)).unwrap();
    assert_eq!(run().0, merged, "a dangling link removes no settings");
    lab.write("linked", "a = 1");
    assert!(run().0.ends_with("\na = 1\n"));
    fs::remove_file(lab.path(LOCAL)).unwrap();
    assert_eq!(run().0, plain);
}
