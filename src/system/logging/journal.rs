//! Gives each line its priority in systemd's journal, so that `journalctl -p warning` works.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

const SOCKET: &str = "/run/systemd/journal/socket";

/// Whether systemd has connected standard error to the journal. A child process may have inherited
/// the variable without the stream.
pub(super) fn has_stderr() -> bool {
    let stream = rustix::fs::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
}

/// Sends lines to the journal's socket. As in etcd, standard error gets those that it does not take.
pub(super) struct Journal {
    socket: Option<UnixDatagram>,
    program: String,
    has_stderr: bool,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self { socket: UnixDatagram::unbound().ok(), ..Self::of_stderr() }
    }

    /// Uses only standard error.
    pub(super) fn of_stderr() -> Self {
        let path = std::env::args_os().next().unwrap_or_default();
        let program = Path::new(&path).file_name().unwrap_or_default().to_string_lossy().into();
        Self { socket: None, program, has_stderr: has_stderr() }
    }
}

impl Write for Journal {
    /// Writes the first of `lines`.
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let line = lines.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        let priority = priority(line);
        let is_sent = self.socket.as_ref().is_some_and(|socket| {
            let fields =
                format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER={}\nMESSAGE=", self.program);
            socket.send_to(&[fields.as_bytes(), line].concat(), SOCKET).is_ok()
        });
        if !is_sent {
            let prefix = if self.has_stderr { format!("<{priority}>") } else { String::new() };
            io::stderr().write_all(&[prefix.as_bytes(), line].concat())?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The syslog priority of a line in either format.
fn priority(line: &[u8]) -> u8 {
    let level = match line.strip_prefix(br#"{"level":""#) {
        Some(rest) => rest.split(|byte| *byte == b'"').next(),
        None => line.split(|byte| *byte == b'\t').nth(1),
    };
    match level.unwrap_or_default() {
        b"fatal" | b"panic" => 2,
        b"error" => 3,
        b"warn" => 4,
        b"debug" => 7,
        _ => 6,
    }
}
