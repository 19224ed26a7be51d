//! Finds the programs to measure, or builds them in release mode.

use crate::cluster::Program;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use urd_tools::process::Child;
use urd_tools::server;

const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

pub fn repository() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().unwrap_or(package).to_path_buf()
}

pub fn target_directory() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(directory) => directory.into(),
        None => repository().join("target"),
    }
}

/// Builds `binary` of `package` in the workspace at `workspace`. Returns its path.
pub fn build(workspace: &Path, target: &Path, package: &str, binary: &str) -> io::Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command
        .args(["build", "--release", "--locked", "--quiet", "--package", package, "--bin", binary])
        .current_dir(workspace)
        .env("CARGO_TARGET_DIR", target);
    eprintln!("building {binary} in {} ...", workspace.display());
    run(&mut command, BUILD_TIMEOUT)?;
    Ok(target.join("release").join(binary))
}

/// Builds `commit` in a separate worktree. The worktree stays, so that later builds are faster.
pub fn build_commit(repository: &Path, own: &Path, commit: &str) -> io::Result<PathBuf> {
    const GIT_TIMEOUT: Duration = Duration::from_secs(300);
    let worktree = own.join("base");
    let hash = resolve(repository, commit)?;
    let mut git = Command::new("git");
    if worktree.join(".git").exists() {
        git.current_dir(&worktree).args(["checkout", "--quiet", "--force", "--detach", &hash]);
    } else {
        // Removes registrations of deleted worktrees.
        run(Command::new("git").current_dir(repository).args(["worktree", "prune"]), GIT_TIMEOUT)?;
        git.current_dir(repository).args(["worktree", "add", "--quiet", "--force", "--detach"]);
        git.arg(&worktree).arg(&hash);
    }
    run(&mut git, GIT_TIMEOUT)?;
    build(&worktree, &own.join("base-target"), "urd", "urd")
}

fn resolve(repository: &Path, commit: &str) -> io::Result<String> {
    let output = Command::new("git")
        .current_dir(repository)
        .args(["rev-parse", "--verify", "--quiet", "--end-of-options"])
        .arg(format!("{commit}^{{commit}}"))
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("there is no commit {commit:?}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs a command. Fails if it does not succeed.
pub fn run(command: &mut Command, timeout: Duration) -> io::Result<()> {
    let mut child = Child::spawn(command)?;
    let failed = |what: String| io::Error::other(format!("{command:?} {what}"));
    match child.wait(timeout)? {
        Some(status) if status.success() => Ok(()),
        Some(status) => Err(failed(format!("failed: {status}"))),
        None => Err(failed(format!("is not done after {timeout:?}"))),
    }
}

/// etcd, given by its path or by its name on the search path.
pub fn etcd(path: &Path) -> io::Result<Program> {
    let found = server::find(path).ok_or_else(|| {
        let path = path.display();
        let advice = "apt-get install etcd-server, or give --etcd PATH";
        io::Error::new(io::ErrorKind::NotFound, format!("there is no etcd at {path}: {advice}"))
    })?;
    // Its first line is `etcd Version: 3.7.1`.
    let output = Command::new(&found).arg("--version").stdin(Stdio::null()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().next().and_then(|line| line.strip_prefix("etcd Version:"));
    Ok(Program::new(&format!("etcd{}", version.unwrap_or_default()), found))
}

/// Urd at `path`, or else built from the working tree.
pub fn urd(path: Option<&Path>) -> io::Result<Program> {
    let path = match path {
        Some(path) => path.into(),
        None => build(&repository(), &target_directory(), "urd", "urd")?,
    };
    Ok(Program::new("Urd", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_is_the_workspace() {
        assert!(repository().join("Cargo.lock").is_file());
    }

    #[test]
    fn failures_name_the_command() {
        let error = run(&mut Command::new("false"), Duration::from_secs(10)).unwrap_err();
        assert!(error.to_string().contains("false"), "{error}");
    }
}
