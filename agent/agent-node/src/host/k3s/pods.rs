//! Finds the pods that outlive a stopped k3s. Its containerd has stopped too, so only the kernel
//! knows them.

use std::collections::BTreeSet;
use std::{fs, io};

use agent_drive::files::Root;

use crate::host::support::readable_entries;

/// The kubelet has a link `POD_NAMESPACE_CONTAINER-ID.log` here for each container.
const CONTAINER_LOGS: &str = "/var/log/containers";

/// `None` if no process belongs to a pod. Otherwise those of the pods' names that are known, as
/// `namespace/name`.
pub(in crate::host) fn running(root: &Root) -> io::Result<Option<BTreeSet<String>>> {
    let processes = match fs::read_dir(root.path("/proc")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !root.is_system_root() => {
            return Ok(None);
        }
        processes => processes?,
    };
    let mut cgroups = BTreeSet::new();
    for process in processes {
        // Not every entry is a process, and one may have just ended.
        let text = fs::read_to_string(process?.path().join("cgroup")).unwrap_or_default();
        cgroups.extend(text.lines().find(|line| is_of_pod(line)).map(str::to_owned));
    }
    if cgroups.is_empty() {
        return Ok(None);
    }
    let logs = readable_entries(&root.path(CONTAINER_LOGS));
    let names = logs.filter_map(|log| {
        let file = log.file_name();
        let (names, id) = file.to_str()?.strip_suffix(".log")?.rsplit_once('-')?;
        let (pod, rest) = names.split_once('_')?;
        let (namespace, _) = rest.split_once('_')?;
        cgroups
            .iter()
            .any(|cgroup| cgroup.contains(id))
            .then(|| format!("{namespace}/{pod}"))
    });
    Ok(Some(names.collect()))
}

/// Without `cgroups-per-qos`, containerd names the cgroup after its namespace.
fn is_of_pod(cgroup: &str) -> bool {
    cgroup
        .split('/')
        .any(|part| part == "kubepods" || part.ends_with("kubepods.slice") || part == "k8s.io")
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule OP-15
    #[test]
    fn finds_pods_with_either_cgroup_driver_and_ignores_their_shims() {
        let rows: [(_, Option<&[&str]>); 6] = [
            (
                "0::/kubepods.slice/kubepods-pod1_2.slice/cri-containerd-c0ffee.scope",
                Some(&["shop/db-0"]),
            ),
            (
                "5:rdma:/\n4:memory:/kubepods/besteffort/pod1-2/c0ffee",
                Some(&["shop/db-0"]),
            ),
            ("0::/k8s.io/c0ffee", Some(&["shop/db-0"])),
            ("0::/kubepods/pod3-4/facade", Some(&[])),
            ("0::/system.slice/k3s.service", None),
            ("0::/system.slice/docker-c0ffee.scope", None),
        ];
        for (cgroup, expected) in rows {
            let directory = tempfile::tempdir().unwrap();
            let root = Root::new(directory.path());
            for (path, text) in [
                ("/proc/stat", ""),
                ("/proc/7/cgroup", cgroup),
                ("/var/log/containers/db-0_shop_main-db-c0ffee.log", ""),
                ("/var/log/containers/ended_shop_main-decade.log", ""),
            ] {
                fs::create_dir_all(root.path(path).parent().unwrap()).unwrap();
                fs::write(root.path(path), text).unwrap();
            }
            let expected = expected.map(|names| names.iter().map(ToString::to_string).collect());
            assert_eq!(running(&root).unwrap(), expected, "{cgroup}");
        }
    }
}
