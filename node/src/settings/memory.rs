//! The memory that is available to this process: the machine's memory, or the lowest limit of its control groups (cgroups).
//!
//! `/proc/self/cgroup` names the process's group in each hierarchy, and `/proc/self/mountinfo` shows where each hierarchy
//! is mounted. A limit also applies to all groups below it, so the ancestors count too.

use std::fs;
use std::path::{Component, Path};

/// The available memory in bytes, or `None` if the system does not report it.
pub(crate) fn available_bytes() -> Option<u64> {
    available_under(Path::new("/"))
}

fn available_under(root: &Path) -> Option<u64> {
    let read = |name: &str| fs::read_to_string(root.join(name)).unwrap_or_default();
    let (groups, mounts) = (read("proc/self/cgroup"), read("proc/self/mountinfo"));
    let limits = mounts
        .lines()
        .filter_map(|it| cgroup_limit(root, it, &groups));
    limits.chain(machine_bytes(&read("proc/meminfo"))).min()
}

/// The resident memory of this process in bytes, or `None` if the system does not report it.
pub(crate) fn resident_bytes() -> Option<u64> {
    size_after("VmRSS:", &fs::read_to_string("/proc/self/status").ok()?)
}

fn machine_bytes(meminfo: &str) -> Option<u64> {
    size_after("MemTotal:", meminfo)
}

/// Reads a line such as `MemTotal: 1024 kB` from a file of `/proc`, and returns the size in bytes.
fn size_after(label: &str, text: &str) -> Option<u64> {
    let size = text.lines().find_map(|it| it.strip_prefix(label))?;
    let kibibytes: u64 = size.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The lowest memory limit in the hierarchy that one line of `mountinfo` describes, if it is a hierarchy with limits.
fn cgroup_limit(root: &Path, mount: &str, groups: &str) -> Option<u64> {
    // ID PARENT DEVICE ROOT MOUNT_POINT OPTIONS... - TYPE SOURCE OPTIONS
    let (place, file_system) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (mounted_group, mount_point) = (place.next()?, place.next()?);
    let mut file_system = file_system.split(' ');
    let (kind, options) = (file_system.next()?, file_system.nth(1)?);
    let lists = |list: &str, name: &str| list.split(',').any(|it| it == name);
    // Cgroups version 2 has a single hierarchy, whose line in `/proc/self/cgroup` has an empty list of controllers.
    let (controller, files): (&str, &[&str]) = match kind {
        "cgroup2" => ("", &["memory.max", "memory.high"]),
        "cgroup" if lists(options, "memory") => ("memory", &["memory.limit_in_bytes"]),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        // ID:CONTROLLERS:GROUP
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers, controller).then_some(group)
    })?;
    // In a container, only the container's own group is mounted, and the process's group may be named with a path that is not below
    // that group. Use the mount point itself in that case.
    let below = Path::new(group).strip_prefix(mounted_group).ok();
    let below = below.filter(|path| !path.components().any(|it| it == Component::ParentDir));
    let top = root.join(mount_point.trim_start_matches('/'));
    let ancestors = below.unwrap_or(Path::new("")).ancestors();
    let paths = ancestors.flat_map(|group| {
        let folder = top.join(group);
        files.iter().map(move |file| folder.join(file))
    });
    // Without a limit, version 2 has the word `max`, and version 1 has a number larger than any memory.
    let limits = paths.filter_map(|it| fs::read_to_string(it).ok()?.trim().parse::<u64>().ok());
    // Version 1 also reports the lowest limit of all ancestors, including those that a container cannot see.
    let stat = fs::read_to_string(top.join(below.unwrap_or(Path::new(""))).join("memory.stat"))
        .unwrap_or_default();
    let inherited = stat
        .lines()
        .find_map(|it| it.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
    limits.chain(inherited).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u64 = 1 << 30;
    const V2: &str = "30 23 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn available(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let proc = [
            (
                "proc/meminfo",
                "MemTotal:        1048576 kB\nMemFree: 5 kB\n",
            ),
            ("proc/self/cgroup", groups),
            ("proc/self/mountinfo", mounts),
        ];
        for (name, text) in proc.iter().chain(limits) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        available_under(root.path())
    }

    #[test]
    fn memory_is_the_machine_total_without_a_lower_limit() {
        assert_eq!(available("", "", &[]), Some(MACHINE));
        for limit in ["max\n", "9223372036854771712\n"] {
            assert_eq!(
                available("0::/\n", V2, &[("cg/memory.max", limit)]),
                Some(MACHINE)
            );
        }
        assert_eq!(available_under(tempfile::tempdir().unwrap().path()), None);
    }

    #[test]
    fn memory_is_the_lowest_limit_of_a_version_2_group_and_its_ancestors() {
        let limits = [
            ("cg/a/b/memory.max", "max\n"),
            ("cg/a/b/memory.high", "7000\n"),
            ("cg/a/memory.max", "5000\n"),
            ("cg/other/memory.max", "1000\n"),
        ];
        assert_eq!(available("0::/a/b\n", V2, &limits), Some(5000));
        assert_eq!(available("0::/a/b\n", V2, &limits[..2]), Some(7000));
    }

    #[test]
    fn cgroup_v1_limit_is_read_from_the_group_of_the_memory_controller() {
        let groups = "5:cpu:/other\n4:memory:/a\n0::/\n";
        let mounts = format!(
            "37 36 0:33 / /cpu rw - cgroup cgroup rw,cpu\n40 36 0:36 / /memory rw - cgroup cgroup rw,memory\n{V2}"
        );
        let limits = [
            ("memory/a/memory.limit_in_bytes", "6000\n"),
            ("memory/other/memory.limit_in_bytes", "1000\n"),
        ];
        assert_eq!(available(groups, &mounts, &limits), Some(6000));
    }

    #[test]
    fn memory_includes_the_limit_of_a_hidden_parent_in_version_1() {
        let mounts = "40 36 0:36 /pod/1 /memory ro - cgroup cgroup rw,memory\n";
        let limits = [
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "memory/memory.stat",
                "rss 1\nhierarchical_memory_limit 6000\nhierarchical_memsw_limit 9\n",
            ),
        ];
        assert_eq!(available("4:memory:/pod/1\n", mounts, &limits), Some(6000));
    }

    #[test]
    fn memory_limit_of_a_container_is_at_the_mount_point() {
        let mounts = "40 36 0:36 /docker/1 /memory ro - cgroup cgroup rw,memory\n";
        let limits = [("memory/memory.limit_in_bytes", "6000\n")];
        for groups in ["4:memory:/docker/1\n", "4:memory:/\n"] {
            assert_eq!(available(groups, mounts, &limits), Some(6000));
        }
    }
}
