//! Connects to unix sockets, and listens on them.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use urd_base::files::{if_present, parent};

/// Connects to a unix socket. Does not wait if the backlog is full.
///
/// # Errors
/// The path is too long or does not exist, no process listens there, the backlog is full, or
/// permission is denied.
pub fn connect_unix(path: &Path) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    // Switch back to blocking mode, which a stream on io_uring needs.
    ioctl_fionbio(&socket, false)?;
    Ok(socket)
}

/// The file of a listening unix socket. Dropping it removes the file, unless another file is at the
/// path by then.
///
/// Drop it before the socket: another process replaces the file once the socket is closed.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    device_and_inode: (u64, u64),
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if device_and_inode(&self.path).is_ok_and(|found| found == self.device_and_inode) {
            // An error is ignored: the next start replaces a leftover socket file.
            fs::remove_file(&self.path).ok();
        }
    }
}

fn device_and_inode(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

/// Listens on a unix socket. Replaces the file if the process that listened there has ended.
///
/// # Errors
/// `AddrInUse` if a process listens there or is binding beside it, `AlreadyExists` for a file of
/// another type, I/O errors.
pub fn bind_unix(path: &Path) -> io::Result<(OwnedFd, SocketFile)> {
    // Two processes that start at the same time must not replace each other's socket. The lock for
    // the socket's directory is an abstract socket, and not `flock`, because a member already holds
    // that lock of its data directory.
    let directory = fs::metadata(parent(path))?;
    let name = format!("urd/bind/{}/{}", directory.dev(), directory.ino());
    let _lock = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    match if_present(fs::symlink_metadata(path))? {
        Some(file) if !file.file_type().is_socket() => {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        // A refused connection shows that the file is left over. `EAGAIN` means a listener whose
        // backlog is full.
        Some(_) => match connect_unix(path).map_err(|error| Errno::from_io_error(&error)) {
            Ok(_) | Err(Some(Errno::AGAIN)) => return Err(io::ErrorKind::AddrInUse.into()),
            Err(Some(Errno::CONNREFUSED)) => fs::remove_file(path)?,
            Err(errno) => return Err(errno.unwrap_or(Errno::IO).into()),
        },
        None => {}
    }
    let listener = UnixListener::bind(path)?;
    let file = SocketFile { path: path.to_owned(), device_and_inode: device_and_inode(path)? };
    Ok((listener.into(), file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_file_is_replaced_only_if_no_process_listens() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("urd.sock");
        let (running, file) = bind_unix(&path).unwrap();
        assert_eq!(bind_unix(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(connect_unix(&path).is_ok());

        // After a kill, the socket is closed and its file remains.
        drop(running);
        assert_eq!(connect_unix(&path).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let (_running, newer) = bind_unix(&path).unwrap();
        std::mem::forget(file);
        assert!(connect_unix(&path).is_ok());
        drop(newer);
        assert!(!path.exists());
    }

    #[test]
    fn other_files_are_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        fs::write(&path, "kept").unwrap();
        assert_eq!(bind_unix(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"kept");
        let long = directory.path().join("x".repeat(120));
        assert!(bind_unix(&long).is_err());
    }
}
