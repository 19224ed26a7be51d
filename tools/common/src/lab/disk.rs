//! Small ext4 file systems that can be filled or stalled, each in a file. They need root and a
//! kernel that allows loop mounts.

use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use super::run;

/// The file that fills the disk.
const BALLAST: &str = "ballast";
const UNMOUNT_ATTEMPTS: usize = 50;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(100);

/// A file system, unmounted when dropped. Its image stays in the directory.
#[derive(Debug)]
pub struct LoopDisk {
    mount: PathBuf,
}

impl LoopDisk {
    /// Creates a file system with `bytes` in `name.img`, mounted at `name` in `directory`. An error
    /// says why that is impossible here.
    pub fn mount(directory: &Path, name: &str, bytes: u64) -> Result<LoopDisk, String> {
        let image = directory.join(format!("{name}.img"));
        let mount = directory.join(name);
        std::fs::create_dir(&mount).map_err(|error| error.to_string())?;
        let file = File::create(&image).map_err(|error| error.to_string())?;
        file.set_len(bytes).map_err(|error| error.to_string())?;
        // `-F` allows a regular file as the device, and `-m 0` reserves no blocks for root.
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount))?;
        Ok(LoopDisk { mount })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Retry while the file system is busy: the kernel closes the files of io_uring's rings some
        // time after their process has ended.
        for _ in 0..UNMOUNT_ATTEMPTS {
            if run(Command::new("umount").arg(&self.mount)).is_ok() {
                return;
            }
            thread::sleep(UNMOUNT_PAUSE);
        }
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.mount)) {
            eprintln!("{error}");
        }
    }
}

/// A file system whose writes wait until this is dropped, or until this process ends in any way.
#[derive(Debug)]
pub struct Frozen {
    /// A shell that thaws the file system at the end of its standard input.
    thawing_shell: Child,
}

impl Frozen {
    pub fn new(mount: &Path) -> Result<Frozen, String> {
        // The shell freezes the file system, prints a line to report that, and thaws it once its
        // standard input closes. So it thaws even if this process is killed. It ignores SIGPIPE, in
        // case that happens before it prints.
        let script = r#"fsfreeze --freeze "$0" || exit; trap '' PIPE; echo; read -r _; fsfreeze --unfreeze "$0""#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(mount).stdin(Stdio::piped()).stdout(Stdio::piped());
        // In its own process group, the shell does not get the terminal's Ctrl-C.
        let thawing_shell =
            shell.process_group(0).spawn().map_err(|error| format!("sh: {error}"))?;
        let mut frozen = Frozen { thawing_shell };
        let output = frozen.thawing_shell.stdout.as_mut().expect("invariant: it is a pipe");
        output.read_exact(&mut [0]).map_err(|_| format!("cannot freeze {}", mount.display()))?;
        Ok(frozen)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Waiting closes the standard input first. The shell prints its own errors.
        self.thawing_shell.wait().ok();
    }
}

/// Fills the file system at `mount` with one large file, until only `bytes_left` are free.
pub fn fill(mount: &Path, bytes_left: u64) -> Result<(), String> {
    let ballast = mount.join(BALLAST);
    let file = File::create(&ballast).map_err(|error| format!("{}: {error}", ballast.display()))?;
    let error_text = |errno: Errno| format!("{}: {errno}", ballast.display());
    // Measure again after ENOSPC: other processes write at the same time.
    loop {
        let statistics = statvfs(mount).map_err(error_text)?;
        let free_bytes = statistics.f_bavail * statistics.f_frsize;
        if free_bytes <= bytes_left {
            return Ok(());
        }
        match fallocate(&file, FallocateFlags::empty(), 0, free_bytes - bytes_left) {
            Ok(()) => return Ok(()),
            Err(Errno::NOSPC) => {}
            Err(errno) => return Err(error_text(errno)),
        }
    }
}

/// Frees the space again.
pub fn free(mount: &Path) -> Result<(), String> {
    std::fs::remove_file(mount.join(BALLAST)).map_err(|error| error.to_string())
}
