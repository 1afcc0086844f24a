//! What the agent must know about the flags of `k3s server` (`pkg/cli/cmds` of k3s 1.36).

/// The flags that take no separate value.
const SWITCHES: [&str; 36] = [
    "alsologtostderr",
    "cluster-init",
    "cluster-reset",
    "debug",
    "disable-agent",
    "disable-apiserver",
    "disable-apiserver-lb",
    "disable-cloud-controller",
    "disable-controller-manager",
    "disable-default-registry-endpoint",
    "disable-etcd",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "disable-scheduler",
    "docker",
    "embedded-registry",
    "enable-pprof",
    "etcd-disable-snapshots",
    "etcd-expose-metrics",
    "etcd-s3",
    "etcd-s3-insecure",
    "etcd-s3-skip-ssl-verify",
    "etcd-snapshot-compress",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "kine-tls",
    "nonroot-devices",
    "prefer-bundled-bin",
    "protect-kernel-defaults",
    "rootless",
    "secrets-encryption",
    "selinux",
    "supervisor-metrics",
    "tls-san-security",
    "with-node-id",
];

/// The flags that collect their values, apart from those that end in `-arg`.
const LISTS: [&str; 13] = [
    "airgap-extra-registry",
    "cluster-cidr",
    "cluster-dns",
    "disable",
    "etcd-snapshot-restrictions",
    "node-external-dns",
    "node-external-ip",
    "node-internal-dns",
    "node-ip",
    "node-label",
    "node-taint",
    "service-cidr",
    "tls-san",
];

/// The environment variables behind the flags that the agent reads.
pub(super) const VARIABLES: [(&str, &str); 14] = [
    ("AWS_ACCESS_KEY_ID", "etcd-s3-access-key"),
    ("AWS_SECRET_ACCESS_KEY", "etcd-s3-secret-key"),
    ("AWS_SESSION_TOKEN", "etcd-s3-session-token"),
    ("K3S_AGENT_TOKEN", "agent-token"),
    ("K3S_AGENT_TOKEN_FILE", "agent-token-file"),
    ("K3S_CLUSTER_INIT", "cluster-init"),
    ("K3S_DATASTORE_ENDPOINT", "datastore-endpoint"),
    ("K3S_DATA_DIR", "data-dir"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_NODE_NAME", "node-name"),
    ("K3S_SUPERVISOR_PORT", "supervisor-port"),
    ("K3S_TOKEN", "token"),
    ("K3S_TOKEN_FILE", "token-file"),
    ("K3S_URL", "server"),
];

/// The flag that a key sets: without the `+` that appends, and with its long name.
pub(super) fn flag_of(key: &str) -> String {
    match key.strip_suffix('+').unwrap_or(key) {
        "c" => "config".to_owned(),
        "d" => "data-dir".to_owned(),
        "i" => "node-ip".to_owned(),
        "l" => "log".to_owned(),
        "o" => "write-kubeconfig".to_owned(),
        "s" => "server".to_owned(),
        "t" => "token".to_owned(),
        // `k3s etcd-snapshot` reads the same file, and has these names too.
        name if name == "s3" || name.starts_with("s3-") => format!("etcd-{name}"),
        name => name.to_owned(),
    }
}

pub(super) fn is_list(flag: &str) -> bool {
    flag.ends_with("-arg") || LISTS.contains(&flag)
}

/// The flags and values among the words after `k3s server`. As in Go, the first word that is
/// neither ends them.
pub(super) fn parse_arguments(words: &[String]) -> Vec<(String, String)> {
    let mut flags = Vec::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next_if(|word| word.starts_with('-')) {
        let name = word.trim_start_matches('-');
        if name.is_empty() {
            break;
        }
        let (name, value) = name.split_once('=').unwrap_or_else(|| {
            // A newer k3s has switches that are not listed here.
            let is_value = |next: &&String| {
                !SWITCHES.contains(&name) && (is_list(name) || !next.starts_with('-'))
            };
            (name, words.next_if(is_value).map_or("true", String::as_str))
        });
        flags.push((flag_of(name), value.to_owned()));
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_read_as_go_reads_them() {
        for (line, expected) in [
            (
                "-s https://a --debug --v 2",
                "server=https://a debug=true v=2",
            ),
            ("-l /k3s.log", "log=/k3s.log"),
            ("--debug=false -disable=a,b", "debug=false disable=a,b"),
            (
                "--kubelet-arg --v=2 --debug",
                "kubelet-arg=--v=2 debug=true",
            ),
            ("--newer-switch --debug", "newer-switch=true debug=true"),
            ("--etcd-s3 false --debug", "etcd-s3=true"),
            ("--debug -- --etcd-s3", "debug=true"),
        ] {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let flags = parse_arguments(&words).into_iter();
            let flags: Vec<_> = flags.map(|(key, value)| format!("{key}={value}")).collect();
            assert_eq!(flags.join(" "), expected);
        }
    }
}
