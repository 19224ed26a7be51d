//! The memory that this process may use.

use std::fs;
use std::path::{Path, PathBuf};

/// The smallest of `--memory-limit`, the limits of the cgroups, and what the machine has, in bytes.
pub fn of(given: Option<u64>) -> u64 {
    let limits = [given, of_this_process(), machine_memory_bytes()];
    limits.into_iter().flatten().min().unwrap_or(u64::MAX)
}

fn machine_memory_bytes() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// The smallest limit of this process's cgroups and of those above them, in bytes. `None` if there
/// is none.
pub fn of_this_process() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    smallest_cgroup_limit(&groups, |file| fs::read_to_string(file).ok())
}

/// The smallest memory limit of `cgroups` and their ancestors, in bytes. `cgroups` is the text of a
/// `/proc/PID/cgroup`: lines of a number, the controllers (none in version 2) and the cgroup's
/// path.
fn smallest_cgroup_limit(
    cgroups: &str,
    read_file: impl Fn(&Path) -> Option<String>,
) -> Option<u64> {
    let mut files: Vec<PathBuf> = Vec::new();
    for line in cgroups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, limit_files): (_, &[_]) = if controllers.is_empty() {
            // `memory.high` counts as a limit, because above it the kernel throttles a process
            // until it hardly runs.
            ("/sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            continue;
        };
        // Try the cgroup and all its ancestors. In a container, `path` may exist only on the host:
        // the container's own cgroup is mounted as the root.
        let cgroup_and_ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        for cgroup in cgroup_and_ancestors {
            files.extend(limit_files.iter().map(|name| Path::new(root).join(cgroup).join(name)));
        }
    }
    // The limit file of an unlimited cgroup contains either `max`, which does not parse and is
    // skipped, or a huge number.
    files.iter().filter_map(|file| read_file(file)?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_counts_if_it_is_less_than_the_machine_has() {
        assert_eq!(of(Some(1 << 20)), 1 << 20);
        assert!(of(None) < u64::MAX && of(Some(u64::MAX)) == of(None));
    }

    #[test]
    fn the_smallest_limit_of_all_groups_counts() {
        let limit = |groups: &str, files: &[(&str, &str)]| {
            smallest_cgroup_limit(groups, |file| {
                let found = files.iter().find(|(name, _)| Path::new(name) == file);
                found.map(|(_, text)| format!("{text}\n"))
            })
        };
        let pod = "0::/kubepods/pod1/c\n";
        let files = [
            ("/sys/fs/cgroup/kubepods/pod1/c/memory.max", "max"),
            ("/sys/fs/cgroup/kubepods/pod1/memory.max", "268435456"),
            ("/sys/fs/cgroup/kubepods/memory.max", "8589934592"),
        ];
        assert_eq!(limit(pod, &files), Some(268_435_456));
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "1000")]), Some(1000));
        let high = [files[1], ("/sys/fs/cgroup/kubepods/pod1/c/memory.high", "1000")];
        assert_eq!(limit(pod, &high), Some(1000));
        let first = "9:name=systemd:/\n4:memory:/docker/1\n3:cpuset:/\n0::/\n";
        let files = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2000")];
        assert_eq!(limit(first, &files), Some(2000));
        assert_eq!(limit(first, &[]), None);
        assert_eq!(limit("", &files), None);
    }
}
