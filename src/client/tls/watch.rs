//! Reloads certificates when their files change, and reports when they expire.
//!
//! A thread compares the files' metadata once a second. This also detects a symbolic link that is
//! switched to another directory, as Kubernetes does for secrets, and it works on file systems
//! without change events.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use urd_base::mutex::Mutex;

use super::error::{Error, Flaw, TlsFileCause, Warning};
use super::identity::TlsIdentity;
use super::period::{CertificateTime, OutOfDate};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The metadata that show whether a file has changed. Times are seconds and nanoseconds.
#[derive(PartialEq)]
struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: [i64; 2],
    changed: [i64; 2],
}

/// The TLS identities whose files this process watches, each with its purpose, such as "client".
static WATCHED: Mutex<Vec<(&str, Weak<TlsIdentity>)>> = Mutex::new(Vec::new());

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateExpiry {
    pub purpose: &'static str,
    pub path: PathBuf,
    pub time: CertificateTime,
}

/// When each watched certificate file expires. A file is listed once for each purpose that it
/// serves, such as "client".
pub fn expiries() -> Vec<CertificateExpiry> {
    let mut all = Vec::new();
    for (purpose, identity) in &*WATCHED.lock() {
        let files = identity.upgrade().map(|identity| identity.expiries()).unwrap_or_default();
        all.extend(files.into_iter().map(|(path, time)| CertificateExpiry { purpose, path, time }));
    }
    // Several identities may use one file for one purpose. The earliest time is kept.
    all.sort();
    all.dedup_by(|one, other| (one.purpose, &one.path) == (other.purpose, &other.path));
    all
}

/// Reloads the TLS files of `identity` when they change, until it is dropped. `purpose`, such as
/// "client", labels log messages. Does nothing if the identity has no files.
pub fn watch(identity: &Arc<TlsIdentity>, purpose: &'static str) {
    if identity.settings().files().next().is_none() {
        return;
    }
    WATCHED.lock().retain(|(_, identity)| identity.strong_count() > 0);
    WATCHED.lock().push((purpose, Arc::downgrade(identity)));
    let mut watched = WatchedIdentity::new(identity, purpose);
    watched.log_new_warnings(identity);
    let identity = Arc::downgrade(identity);
    let spawned = urd_base::thread::spawn("urd-certs", move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            let Some(identity) = identity.upgrade() else { return };
            watched.reload_if_changed(&identity);
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, purpose, "cannot start the thread that reloads changed certificates");
    }
}

/// The state of the thread that watches an identity's files.
pub(super) struct WatchedIdentity {
    purpose: &'static str,
    /// Metadata of the TLS files when they were last loaded or refused. A change causes a reload.
    handled_stamps: Vec<Option<FileStamp>>,
    /// Metadata of the TLS files, if they failed to load at the last check.
    failed_stamps: Option<Vec<Option<FileStamp>>>,
    /// When to reload files that were refused because their certificate was not valid yet.
    pub(super) retry_at: Option<CertificateTime>,
    /// The warnings that have been logged, so that they are not repeated.
    logged_warnings: Vec<Warning>,
}

impl WatchedIdentity {
    pub(super) fn new(identity: &TlsIdentity, purpose: &'static str) -> Self {
        Self {
            purpose,
            handled_stamps: file_stamps(identity),
            failed_stamps: None,
            retry_at: None,
            logged_warnings: Vec::new(),
        }
    }

    fn log_new_warnings(&mut self, identity: &TlsIdentity) {
        let purpose = self.purpose;
        let warnings = identity.warnings();
        for warning in warnings.iter().filter(|warning| !self.logged_warnings.contains(warning)) {
            tracing::warn!(purpose, "{warning}; handshakes that need it fail until it is replaced");
        }
        self.logged_warnings = warnings;
    }

    /// Reloads the TLS files of `identity` if they have changed, or if a refused certificate has
    /// become valid.
    pub(super) fn reload_if_changed(&mut self, identity: &TlsIdentity) {
        self.log_new_warnings(identity);
        // Read the TLS files' metadata before their content, so that the next check detects a
        // change in between.
        let current_stamps = file_stamps(identity);
        let is_retry_due = self.retry_at.take_if(|time| CertificateTime::now() >= *time).is_some();
        let failed_stamps = self.failed_stamps.take();
        if current_stamps == self.handled_stamps && !is_retry_due {
            return;
        }
        let purpose = self.purpose;
        match identity.reload() {
            Ok(()) => {
                tracing::info!(purpose, "using the changed certificates for new connections");
                self.handled_stamps = current_stamps;
            }
            // Retry once before logging a failed reload: certificate and key are often written one
            // after the other.
            Err(_) if !is_retry_due && failed_stamps.as_ref() != Some(&current_stamps) => {
                self.failed_stamps = Some(current_stamps)
            }
            Err(error) => {
                tracing::warn!(purpose, %error, "cannot use the changed certificates; the old ones stay in use");
                if let Error::File { cause: TlsFileCause::Flawed(flaw), .. } = error
                    && let Flaw::OutOfDate(OutOfDate::NotYetValid(time)) = flaw
                {
                    self.retry_at = Some(time);
                }
                self.handled_stamps = current_stamps;
            }
        }
    }
}

/// `None` for a file whose `stat` fails.
fn file_stamps(identity: &TlsIdentity) -> Vec<Option<FileStamp>> {
    let stamp = |file: fs::Metadata| FileStamp {
        device: file.dev(),
        inode: file.ino(),
        bytes: file.size(),
        modified: [file.mtime(), file.mtime_nsec()],
        changed: [file.ctime(), file.ctime_nsec()],
    };
    identity.settings().files().map(|path| fs::metadata(path).ok().map(stamp)).collect()
}
