//! Finds out whether Linux completes a durable direct overwrite in the device's interrupt.
//!
//! Otherwise an asynchronous write ends in a kernel worker that is bound to one CPU, and beside busy
//! processes that worker often waits for the scheduler's next tick. A wrong answer costs only latency.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// `f_type` of ext4 and XFS, which use the kernel's common code for direct I/O.
const FILE_SYSTEMS: [u32; 2] = [0xef53, 0x5846_5342];
/// Before this version, every asynchronous direct write completes in a worker.
const KERNEL_MIN: (u32, u32) = (6, 19);

pub(super) fn is_in_interrupt(directory: &Path, file_system_type: u32) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    FILE_SYSTEMS.contains(&file_system_type)
        && kernel_version(&release).is_some_and(|version| version >= KERNEL_MIN)
        && fs::metadata(directory).is_ok_and(|metadata| {
            let (major, minor) =
                (rustix::fs::major(metadata.dev()), rustix::fs::minor(metadata.dev()));
            needs_no_flush(Path::new(&format!("/sys/dev/block/{major}:{minor}")))
        })
}

fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Whether a write to the device with this directory in sysfs can be durable by itself. RAID, the
/// device mapper and loop devices may claim so, but have workers of their own.
fn needs_no_flush(device: &Path) -> bool {
    let disk = device.join(if device.join("partition").exists() { ".." } else { "." });
    let has = |file, text| fs::read_to_string(disk.join(file)).is_ok_and(|it| it.trim() == text);
    !["dm", "md", "loop"].iter().any(|layer| disk.join(layer).exists())
        && (has("queue/write_cache", "write through") || has("queue/fua", "1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_devices_with_fua_or_without_a_cache_need_no_flush() {
        for (cache, fua, layer, expected) in [
            ("write back", "0", "holders", false),
            ("write back", "1", "holders", true),
            ("write through", "0", "holders", true),
            ("write through", "1", "dm", false),
        ] {
            let disk = tempfile::tempdir().unwrap();
            let path = |name| disk.path().join(name);
            for directory in ["queue", "p1", layer] {
                fs::create_dir(path(directory)).unwrap();
            }
            for (name, text) in
                [("queue/write_cache", cache), ("queue/fua", fua), ("p1/partition", "1")]
            {
                fs::write(path(name), format!("{text}\n")).unwrap();
            }
            assert_eq!([disk.path(), &path("p1")].map(needs_no_flush), [expected; 2]);
        }
        assert!(!needs_no_flush(Path::new("/sys/dev/block/0:0")));
        assert_eq!(
            ["6.19-rc1\n", "7.3.0-2", "x"].map(kernel_version),
            [Some((6, 19)), Some((7, 3)), None]
        );
    }
}
