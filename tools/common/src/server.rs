//! How servers are started as processes, and how their health and their logs are read.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::http;
use crate::tls::{ClientTls, HTTP_1};

/// Maximum number of bytes that [`log_end`] reads from the end of a server's output file.
const LOG_END_BYTES: u64 = 64 << 10;

/// The path of another binary of the same build: in the running binary's directory, or its parent
/// for a test binary.
pub fn built(program: &str) -> io::Result<PathBuf> {
    let current_binary = env::current_exe()?;
    let directory = current_binary.parent().unwrap_or(Path::new("/"));
    // Cargo puts test binaries into `deps`, and the other binaries into its parent directory.
    let directory =
        if directory.ends_with("deps") { directory.join("..") } else { directory.into() };
    let path = directory.join(program);
    if path.is_file() {
        return Ok(path);
    }
    let text = format!("{} is missing: run `cargo build --workspace --bins`", path.display());
    Err(io::Error::new(ErrorKind::NotFound, text))
}

/// The file of a program, given by its path or by its name in `PATH`.
pub fn find(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return Some(program.to_owned()).filter(|file| file.is_file());
    }
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|directory| directory.join(program)).find(|file| file.is_file())
}

/// The command that starts `program`, through `wrapper_command` (such as `ip netns exec NAME`)
/// unless that is empty. The server does not inherit the `ETCD_*` variables of this process.
pub fn command(program: &Path, wrapper_command: &[String]) -> Command {
    let mut words = wrapper_command.iter().map(OsStr::new).chain([program.as_os_str()]);
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).stdin(Stdio::null());
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(name);
        }
    }
    command
}

/// Appends the output of a command to a file.
pub fn log_to(command: &mut Command, log: &Path) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(log);
    let file =
        file.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", log.display())))?;
    command.stdout(file.try_clone()?).stderr(file);
    Ok(())
}

/// Requests `/health` from a server at `address` without TLS. An error says why the server is not
/// healthy. A member is healthy if it has a leader; a full disk does not matter.
pub fn health(address: &str) -> io::Result<()> {
    let answer = http::get(address, &ClientTls::none(HTTP_1), "/health?exclude=NOSPACE");
    let answer = answer.map_err(io::Error::other)?;
    let body = String::from_utf8_lossy(&answer.body);
    if answer.status == 200 && is_healthy(&body) {
        Ok(())
    } else {
        Err(io::Error::other(format!("status {}: {body}", answer.status)))
    }
}

fn is_healthy(body: &str) -> bool {
    let compact: String = body.split_whitespace().collect();
    compact.contains(r#""health":"true""#)
}

/// The last `lines` lines of a server's output file, from its last 64 KiB. Empty if there is no
/// such file.
pub fn log_end(log: &Path, lines: usize) -> io::Result<String> {
    let mut file = match File::open(log) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        file => file?,
    };
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_END_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let all_lines: Vec<&str> = text.lines().collect();
    Ok(all_lines[all_lines.len().saturating_sub(lines)..].join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_by_name_and_by_path() {
        let shell = find(Path::new("sh")).unwrap();
        assert_eq!(find(&shell), Some(shell));
        assert_eq!(find(Path::new("no-such-program")), None);
        assert_eq!(find(Path::new("./no-such-program")), None);
    }

    #[test]
    fn health_is_read_in_both_forms() {
        assert!(is_healthy(r#"{"health":"true"}"#));
        assert!(is_healthy("{\"health\": \"true\", \"reason\": \"\"}\n"));
        assert!(!is_healthy(r#"{"health":"false"}"#));
    }
}
