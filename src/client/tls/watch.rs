//! Reloads certificates when their files change, and reports when they expire.
//!
//! A thread compares the files' metadata once a second. This also detects a symbolic link that is switched to another
//! directory, as Kubernetes does for secrets, and it works on file systems without change events.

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

/// Interval between checks for changed TLS files.
const INTERVAL: Duration = Duration::from_secs(1);

/// The metadata that show whether a file has changed. Times are seconds and nanoseconds.
#[derive(PartialEq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: [i64; 2],
    changed: [i64; 2],
}

/// The TLS identities whose files this process watches, each with its purpose, such as "client".
static WATCHED: Mutex<Vec<(&str, Weak<TlsIdentity>)>> = Mutex::new(Vec::new());

/// When the certificate in a file expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateExpiry {
    pub purpose: &'static str,
    pub path: PathBuf,
    pub time: CertificateTime,
}

/// When each watched certificate file expires. A file is listed once for each purpose that it serves, such as "client".
pub fn expiries() -> Vec<CertificateExpiry> {
    let mut all = Vec::new();
    for (purpose, identity) in &*WATCHED.lock() {
        let files = identity.upgrade().map(|identity| identity.expiries()).unwrap_or_default();
        all.extend(files.into_iter().map(|(path, time)| CertificateExpiry { purpose, path, time }));
    }
    all.sort();
    all.dedup_by(|one, other| (one.purpose, &one.path) == (other.purpose, &other.path));
    all
}

/// Reloads the TLS files of `identity` when they change, until it is dropped. `purpose`, such as "client", labels log messages.
pub fn watch(identity: &Arc<TlsIdentity>, purpose: &'static str) {
    if identity.settings().files().next().is_none() {
        return;
    }
    WATCHED.lock().push((purpose, Arc::downgrade(identity)));
    let mut watched = WatchedIdentity::new(identity, purpose);
    watched.warn(identity);
    let spawned = urd_base::thread::spawn("urd-certs", move || {
        loop {
            thread::sleep(INTERVAL);
            if !watched.check() {
                return;
            }
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, purpose, "cannot start the thread that reloads changed certificates");
    }
}

pub(super) struct WatchedIdentity {
    identity: Weak<TlsIdentity>,
    purpose: &'static str,
    /// Metadata of the TLS files when they were last loaded or refused. A change causes a reload.
    settled: Vec<Option<Stamp>>,
    /// Metadata of the TLS files, if they failed to load at the last check.
    failed: Option<Vec<Option<Stamp>>>,
    /// When to reload files that were refused because their certificate was not valid yet.
    retry_at: Option<CertificateTime>,
    /// The warnings that have been logged, so that they are not repeated.
    warned: Vec<Warning>,
}

impl WatchedIdentity {
    pub(super) fn new(identity: &Arc<TlsIdentity>, purpose: &'static str) -> Self {
        let settled = stamps(identity);
        let identity = Arc::downgrade(identity);
        Self { identity, purpose, settled, failed: None, retry_at: None, warned: Vec::new() }
    }

    /// Logs each new warning about the TLS files, for example that a certificate has expired while in use.
    fn warn(&mut self, identity: &TlsIdentity) {
        let purpose = self.purpose;
        let warnings = identity.warnings();
        for warning in warnings.iter().filter(|warning| !self.warned.contains(warning)) {
            tracing::warn!(purpose, "{warning}; handshakes that need it fail until it is replaced");
        }
        self.warned = warnings;
    }

    /// Reloads the TLS files if they have changed. Returns false once their `TlsIdentity` was dropped and needs no more checks.
    pub(super) fn check(&mut self) -> bool {
        let Some(identity) = self.identity.upgrade() else { return false };
        self.warn(&identity);
        // Read the TLS files' metadata before their content, so that the next check detects a change in between.
        let stamps = stamps(&identity);
        let is_due = self.retry_at.take_if(|time| CertificateTime::now() >= *time).is_some();
        let failed = self.failed.take();
        if stamps == self.settled && !is_due {
            return true;
        }
        let purpose = self.purpose;
        match identity.reload() {
            Ok(()) => {
                tracing::info!(purpose, "using the changed certificates for new connections");
                self.settled = stamps;
            }
            // Retry once before logging a failed reload: certificate and key are often written one after the other.
            Err(_) if failed.as_ref() != Some(&stamps) => self.failed = Some(stamps),
            Err(error) => {
                tracing::warn!(purpose, %error, "cannot use the changed certificates; the old ones stay in use");
                if let Error::File { cause: TlsFileCause::Flawed(flaw), .. } = error
                    && let Flaw::OutOfDate(OutOfDate::NotYetValid(time)) = flaw
                {
                    self.retry_at = Some(time);
                }
                self.settled = stamps;
            }
        }
        true
    }
}

/// The stamp of each TLS file. `None` if `stat` fails.
fn stamps(identity: &TlsIdentity) -> Vec<Option<Stamp>> {
    let stamp = |file: fs::Metadata| Stamp {
        device: file.dev(),
        inode: file.ino(),
        bytes: file.size(),
        modified: [file.mtime(), file.mtime_nsec()],
        changed: [file.ctime(), file.ctime_nsec()],
    };
    identity.settings().files().map(|path| fs::metadata(path).ok().map(stamp)).collect()
}
