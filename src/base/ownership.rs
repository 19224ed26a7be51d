//! Explains "permission denied" errors with the owner of the file and the user of this process.

use std::error::Error;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::{getegid, geteuid};

/// Returns a hint about file ownership, to append to an error about `path` or about a file in it.
/// The hint is empty unless `error` was caused by a denied permission.
pub fn explain(path: &Path, error: &(dyn Error + 'static)) -> String {
    if !is_denied(error) {
        return String::new();
    }
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    let Some((denied_path, metadata)) = likely_denied_path(path, user) else {
        return String::new();
    };
    let owner = metadata.uid();
    let owner_group = metadata.gid();
    let mode = metadata.mode() & 0o7777;
    let shown_path = path.display();
    let parent = denied_path.parent().unwrap_or(&denied_path);
    let is_owned_by_user = |path| fs::metadata(path).is_ok_and(|found| found.uid() == user);
    // `try_exists` fails if a directory on the way to `path` is inaccessible.
    let remedy = match path.try_exists() {
        _ if owner == user => "check its mode, and the rules of SELinux or AppArmor".to_owned(),
        Ok(true) if path.is_dir() => {
            format!("`chown -R {user}:{group} {shown_path}`, or start as user {owner}")
        }
        Ok(true) => format!("`chown {user}:{group} {shown_path}`, or start as user {owner}"),
        Ok(false) => format!("create {shown_path} with the owner {user}, or start as user {owner}"),
        // Suggest `chown` if this user owns the inaccessible directory's parent: root may once have
        // run the server there.
        Err(_) if is_owned_by_user(parent) => {
            format!("`chown -R {user}:{group} {}`, or start as user {owner}", parent.display())
        }
        Err(_) => format!("`chmod o+x {}`, or start as user {owner}", denied_path.display()),
    };
    format!(
        " ({} belongs to user {owner} and group {owner_group}, mode {mode:o}, and this process runs as user {user} and group \
         {group}: {remedy})",
        denied_path.display()
    )
}

/// Whether `error`, or one of its sources, is the system's "permission denied".
fn is_denied(error: &(dyn Error + 'static)) -> bool {
    let io_error = error.downcast_ref::<io::Error>();
    io_error.is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        || error.source().is_some_and(is_denied)
}

/// The file or directory that `user` probably has no permission for: `path`, an entry of it that
/// belongs to another user, or the nearest parent directory whose metadata can be read.
fn likely_denied_path(path: &Path, user: u32) -> Option<(PathBuf, Metadata)> {
    let (nearest, nearest_metadata) = path.ancestors().find_map(|ancestor| {
        // The last ancestor of a relative path is empty: use the working directory for it.
        let ancestor = if ancestor == Path::new("") { Path::new(".") } else { ancestor };
        Some((ancestor.to_owned(), fs::metadata(ancestor).ok()?))
    })?;
    if nearest_metadata.uid() != user {
        return Some((nearest, nearest_metadata));
    }
    let entries = fs::read_dir(path).ok().into_iter().flatten().flatten();
    let mut entries = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    entries.find(|(_, metadata)| metadata.uid() != user).or(Some((nearest, nearest_metadata)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permission_errors_are_explained() {
        let directory = tempfile::tempdir().unwrap();
        let denied = io::Error::from_raw_os_error(13);
        let text = explain(&directory.path().join("missing/file"), &denied);
        let user = geteuid().as_raw();
        let expected = format!("{} belongs to user {user}", directory.path().display());
        assert!(text.contains(&expected), "{text}");
        assert!(text.contains("check its mode") && !text.contains("or start as"), "{text}");
        assert_eq!(explain(directory.path(), &io::Error::from_raw_os_error(2)), "");
    }
}
