//! Where a cluster runs: its directory, disks with a cloud's limits, and links with a delay.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use urd_tools::lab;

use crate::plan::Result;

/// The limits are set in the root group, because cgroup v1 charges writeback and the journal there.
const THROTTLE: &str = "/sys/fs/cgroup/blkio/blkio.throttle";
const DISK_LIMITS: [(&str, u64); 2] = [("bps", 125_000_000), ("iops", 3000)];
/// Images in memory are sparse.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
/// A link holds at most this many reads in each direction.
const LINK_CHUNKS: usize = 256;
const CHUNK_BYTES: usize = 64 << 10;

/// Waits for the end of its input, and removes the directory `$0` with its disks and their limits.
/// The kernel detaches a loop device when its last file is closed.
const CLEANUP: &str = r#"
    trap '' HUP INT TERM PIPE
    read -r _
    for image in "$0"/*.img; do
        [ -f "$image" ] || continue
        losetup --noheadings --output NAME,MAJ:MIN --associated "$image" |
        while read -r device number; do
            for rule in "$1".*_device; do echo "$number 0" >"$rule"; done
            umount --lazy "${image%.img}"
            losetup --detach "$device"
        done
    done
    rm -rf "$0" || { sleep 1; rm -rf "$0"; }
"#;

/// A directory that is removed when this is dropped, or when this process exits in any way.
pub struct Site {
    pub path: PathBuf,
    /// A separate process, because no destructor runs after a signal.
    cleaner: Child,
}

impl Site {
    pub fn create(root: &Path) -> Result<Site> {
        let path = tempfile::Builder::new().prefix("site-").tempdir_in(root)?.keep();
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEANUP]).arg(&path).arg(THROTTLE).stdin(Stdio::piped());
        Ok(Site { path, cleaner: shell.process_group(0).spawn()? })
    }

    pub fn disk(&self, nth: usize) -> PathBuf {
        self.path.join(format!("disk{nth}"))
    }

    /// Mounts a limited disk at [`Site::disk`]. Unlike a [`lab::disk::LoopDisk`], it bypasses the
    /// page cache and is fully initialized, since either would distort the latencies.
    pub fn rent_disk(&self, nth: usize, bytes: u64) -> Result {
        let mount = self.disk(nth);
        let image = mount.with_extension("img");
        fs::create_dir(&mount)?;
        if rustix::fs::statfs(&self.path)?.f_type == TMPFS_MAGIC {
            fs::File::create(&image)?.set_len(bytes)?;
        } else {
            lab::run(Command::new("fallocate").arg(format!("--length={bytes}")).arg(&image))?;
        }
        let attach = ["--find", "--show", "--direct-io=on"];
        let output = lab::run(Command::new("losetup").args(attach).arg(&image))?;
        let device = str::from_utf8(&output.stdout)?.trim();
        let format = ["-q", "-N", "20000", "-E", "nodiscard,lazy_itable_init=0", device];
        lab::run(Command::new("mkfs.ext4").args(format))?;
        lab::run(Command::new("mount").arg(device).arg(&mount))?;
        let number = fs::read_to_string(device.replace("/dev", "/sys/block") + "/dev")?;
        for (unit, limit) in DISK_LIMITS {
            for direction in ["read", "write"] {
                let rule = format!("{THROTTLE}.{direction}_{unit}_device");
                fs::write(rule, format!("{} {limit}", number.trim()))?;
            }
        }
        Ok(())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // Waiting closes the standard input first. The shell prints its own errors.
        self.cleaner.wait().ok();
    }
}

/// Fails unless disk limits would apply to the children of this process.
pub fn require_disk_limits() -> Result {
    let is_in_root = fs::read_to_string("/proc/self/cgroup")?.contains(":blkio:/\n");
    let rule = fs::File::options().write(true).open(format!("{THROTTLE}.read_bps_device"));
    if is_in_root && rule.is_ok() {
        return Ok(());
    }
    Err("cannot limit disks: run as root in the top blkio group of cgroup v1 (v2 is not \
         supported), or use --rented=false"
        .into())
}

/// The disk space of the files under `path`. Files may vanish meanwhile.
pub fn disk_bytes(path: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(it) if it.is_dir() => disk_bytes(&entry.path()),
        other => other.map_or(0, |it| it.blocks() * 512),
    };
    fs::read_dir(path).into_iter().flatten().flatten().map(bytes).sum()
}

/// Makes a small durable write in `directory` at each `interval`, until `ended` is closed. Returns
/// the latencies from the due times, which show the stalls of the disk below all members.
pub fn probe_disk(
    directory: &Path,
    interval: Duration,
    ended: &mpsc::Receiver<()>,
) -> io::Result<Vec<Duration>> {
    let file = tempfile::tempfile_in(directory)?;
    let mut latencies = Vec::new();
    let mut due = Instant::now();
    while ended.recv_timeout(due.saturating_duration_since(Instant::now()))
        == Err(mpsc::RecvTimeoutError::Timeout)
    {
        file.write_all_at(&[1], 0)?;
        file.sync_data()?;
        latencies.push(due.elapsed());
        due += interval;
    }
    Ok(latencies)
}

/// Forwards connections to `target` with an added `round_trip`, until this process exits.
pub fn relay(listener: TcpListener, target: String, round_trip: Duration) {
    let connect = move |near: TcpStream| {
        let far = TcpStream::connect(&target)?;
        forward(near.try_clone()?, far.try_clone()?, round_trip / 2)?;
        forward(far, near, round_trip / 2)
    };
    thread::spawn(move || {
        for near in listener.incoming() {
            // If the member is down, its peer sees a closed connection.
            near.and_then(&connect).ok();
        }
    });
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel(LINK_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Write).ok();
    });
    Ok(())
}
