//! Finds this process's cgroups, in v1 and v2, and reads their memory limits.

use std::path::Path;

use procfs_core::{FromRead as _, ProcessCGroups};

/// cgroup v1 shows the absence of a limit as a number near `i64::MAX`.
const UNLIMITED: u64 = 1 << 62;

/// The possible directories of this process's cgroup and its ancestors. A container may see any of
/// those as the root.
pub(super) fn directories(controller: &str, read: &impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mounts = read("/proc/self/mountinfo").unwrap_or_default();
    let mut directories = Vec::new();
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    for cgroup in ProcessCGroups::from_read(groups.as_bytes())
        .into_iter()
        .flatten()
    {
        let (controllers, group) = (cgroup.controllers, cgroup.pathname.as_str());
        let mount = if controllers.is_empty() {
            "/sys/fs/cgroup".to_owned()
        } else if controllers.iter().any(|it| it == controller) {
            format!("/sys/fs/cgroup/{controller}")
        } else {
            continue;
        };
        // Without a cgroup namespace, the group's path starts with the part that is mounted.
        let below_mount = mounts.lines().rev().find_map(|line| {
            let mut fields = line.split(' ');
            let below = Path::new(group).strip_prefix(fields.nth(3)?).ok()?;
            (fields.next()?.split(',').next()? == mount).then(|| Path::new("/").join(below))
        });
        for ancestor in below_mount.unwrap_or_else(|| group.into()).ancestors() {
            directories.push(
                format!("{mount}{}", ancestor.display())
                    .trim_end_matches('/')
                    .to_owned(),
            );
        }
    }
    directories
}

/// The lowest memory limit of this process's cgroups.
pub(super) fn memory_limit(read: &impl Fn(&str) -> Option<String>) -> Option<u64> {
    directories("memory", read)
        .iter()
        .filter_map(|directory| memory_limit_in(directory, read))
        .min()
}

fn memory_limit_in(directory: &str, read: &impl Fn(&str) -> Option<String>) -> Option<u64> {
    let content = |file| read(&format!("{directory}/{file}"));
    let number = |text: &str| text.trim().parse::<u64>().ok();
    content("memory.max")
        .and_then(|text| number(&text))
        // This includes the ancestors that a container cannot see.
        .or_else(|| {
            number(field(
                &content("memory.stat")?,
                "hierarchical_memory_limit ",
            )?)
        })
        .or_else(|| number(&content("memory.limit_in_bytes")?))
        .filter(|limit| *limit < UNLIMITED)
}

/// The memory that the tightest limit leaves for this process, including the `own_bytes` that it
/// uses already. The page cache counts as free, because the kernel reclaims it.
pub(super) fn memory_bytes_available(
    own_bytes: u64,
    read: &impl Fn(&str) -> Option<String>,
) -> Option<u64> {
    let available = |directory: String| {
        let limit = memory_limit_in(&directory, read)?;
        let stat = read(&format!("{directory}/memory.stat")).unwrap_or_default();
        let counter = |name| field(&stat, name)?.parse::<u64>().ok();
        let used: u64 = [["total_rss ", "anon "], ["total_shmem ", "shmem "]]
            .into_iter()
            .filter_map(|[v1, v2]| counter(v1).or_else(|| counter(v2)))
            .sum();
        Some(limit.saturating_sub(used.saturating_sub(own_bytes)))
    };
    directories("memory", read)
        .into_iter()
        .filter_map(available)
        .min()
}

pub(super) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|it| Some(it.strip_prefix(name)?.trim()))
}

#[cfg(test)]
mod tests {
    fn available(files: &[(&str, &str)]) -> Option<u64> {
        super::memory_bytes_available(10, &|path: &str| {
            Some(files.iter().find(|it| it.0 == path)?.1.to_owned())
        })
    }

    #[test]
    fn v2_ancestor_counts_other_programs_but_not_the_page_cache() {
        let files = [
            ("/proc/self/cgroup", "0::/a/b/c\n"),
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "800\n"),
            ("/sys/fs/cgroup/a/memory.max", "1000\n"),
            (
                "/sys/fs/cgroup/a/memory.stat",
                "anon 310\nfile 600\nshmem 100\nanon_thp 0\n",
            ),
        ];
        assert_eq!(available(&files[..2]), None);
        assert_eq!(available(&files[..3]), Some(800));
        assert_eq!(available(&files), Some(600));
        let read = |path: &str| Some(files.iter().find(|it| it.0 == path)?.1.to_owned());
        assert_eq!(super::memory_limit(&read), Some(800));
    }

    #[test]
    fn v1_container_sees_its_cgroup_as_the_root() {
        for (limit, expected) in [("1000", Some(900)), ("9223372036854771712", None)] {
            let stat =
                format!("rss 5\nshmem 0\nhierarchical_memory_limit {limit}\ntotal_rss 110\n");
            let files = [
                ("/proc/self/cgroup", "4:memory:/docker/1f/job\n0::/\n"),
                (
                    "/proc/self/mountinfo",
                    "40 36 0:36 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
                ),
                ("/sys/fs/cgroup/memory/job/memory.stat", &stat),
            ];
            assert_eq!(available(&files), expected);
        }
    }
}
