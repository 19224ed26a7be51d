//! Reads all files at a low pace, compares the data with those of the other members, and decides
//! when to stop for a repair.
//!
//! Merges and checkpoints delete files meanwhile. So a file counts as damaged only if the member
//! still uses it afterwards.
//!
//! A member with damage that no read has met can go on. It stays, and is not healthy, while the
//! cluster needs it for a majority.

use std::fs;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join3;
use urd_api::node::StateAccess;
use urd_base::ids::MemberId;
use urd_base::progress::{OperationKind, Tracker};
use urd_config::Config;
use urd_engine::{CHECKPOINT_FILE, StoredFile};
use urd_member::repair::{DamagedMember, RepairCause};
use urd_runtime::{self as runtime, Pool};
use urd_shard::ServerShard;
use urd_shard::mesh::inbox::Inbox;
use urd_start::admission_io::roster::Roster;
use urd_start::data_dir::StoredIdentity;
use urd_start::repair::known_members::KnownMembers;
use urd_start::repair::restart::Restarter;
use urd_start::repair::session::REPAIRED_FILE;
use urd_system::clock::unix_seconds;
use urd_system::stop::Stop;
use urd_wal::salvage;

use crate::tasks::hashes::comparer::Comparer;
use crate::tasks::member_reports;
use crate::tasks::slow_reader::SlowReader;

/// The file whose modification time records the last scrub. If it is not empty, no scrub has run
/// yet, and the time is that of the member's first start.
const SCRUBBED_FILE: &str = "scrubbed";
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a damaged member checks whether it can stop for a repair.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub struct Scrubber {
    pub shard: Rc<ServerShard>,
    pub comparer: Comparer,
    pub inbox: Rc<Inbox>,
    pub config: Config,
    pub identity: StoredIdentity,
    pub roster: Rc<Roster>,
    pub stop: Stop,
    pub pool: Pool,
}

impl Scrubber {
    pub async fn run(self) {
        let last_scrub = self.load_status().await;
        join3(self.scrub_when_due(last_scrub), self.do_periodic_upkeep(), self.stop_when_damaged())
            .await;
    }

    /// Publishes the times of the last scrub and the last repair, from their files. Returns the
    /// time from which the scrub interval counts.
    async fn load_status(&self) -> SystemTime {
        let state_dir = self.config.state_dir();
        let scrubs = &self.shard.state().scrubs;
        let modified_at =
            |name| fs::metadata(state_dir.join(name)).and_then(|it| it.modified()).ok();
        // The scrub interval counts from this file's modification time, so create it at the first
        // start. It gets contents, since an empty file means that a scrub has run.
        if modified_at(SCRUBBED_FILE).is_none() {
            let path = state_dir.join(SCRUBBED_FILE);
            self.pool.run(move || fs::write(path, "not yet\n").ok()).await;
        }
        let was_scrubbed =
            fs::metadata(state_dir.join(SCRUBBED_FILE)).is_ok_and(|file| file.len() == 0);
        scrubs.update(|it| {
            it.repaired = modified_at(REPAIRED_FILE)
                .and_then(|it| it.duration_since(UNIX_EPOCH).ok())
                .unwrap_or_default();
            it.scrubbed =
                if was_scrubbed { modified_at(SCRUBBED_FILE).map_or(0, unix_seconds) } else { 0 };
        });
        modified_at(SCRUBBED_FILE).unwrap_or_else(SystemTime::now)
    }

    /// Periodically saves a changed member list for use in repairs, and reports known damage to health
    /// probes.
    async fn do_periodic_upkeep(&self) {
        let mut last_saved = None;
        loop {
            // The archiver's thread reads the store, too, and reports damage in the metrics.
            if let Some(damage) = self.shard.host().shared.metrics.archive.damage.get()
                && self.restarter().first_damage().is_none()
            {
                self.restarter().record_damage(RepairCause::Damaged, &damage.to_string());
            }
            let damage = self.restarter().first_damage();
            self.shard.state().scrubs.update(|it| it.damage = damage);
            if let Some(known) =
                self.known_members().filter(|known| last_saved.as_ref() != Some(known))
            {
                self.restarter().set_has_peers(known.members().len() > 1);
                let to_save = known.clone();
                let state_dir = self.config.state_dir();
                // Only warn if the member list for repairs cannot be saved, as on a full disk: the
                // next scrub saves it.
                if let Err(error) = runtime::spawn_blocking(move || to_save.write(&state_dir)).await
                {
                    tracing::warn!("{error}");
                }
                last_saved = Some(known);
            }
            runtime::tick(CHECK_INTERVAL).await;
        }
    }

    fn restarter(&self) -> &Restarter {
        &self.comparer.restarter
    }

    /// The members and this member's identity, to be saved for a repair. `None` while a joining
    /// member has no list yet.
    fn known_members(&self) -> Option<KnownMembers> {
        let published = self.shard.published();
        let members = published.view.members();
        if members.is_empty() {
            return None;
        }
        Some(KnownMembers::new(&self.identity, members.iter()))
    }

    async fn scrub_when_due(&self, mut last_scrub: SystemTime) {
        let scrubs = &self.shard.state().scrubs;
        let interval = self.config.scrub_interval;
        loop {
            runtime::tick(CHECK_INTERVAL).await;
            // A last scrub in the future means a wrong clock, so a scrub is due.
            let is_due = !interval.is_zero() && !last_scrub.elapsed().is_ok_and(|it| it < interval);
            // This also begins a scrub that a client has requested.
            if let Some(scrub_number) = scrubs.begin(is_due && !self.shard.is_starting()) {
                last_scrub = self.scrub(scrub_number).await;
            }
        }
    }

    /// If the files are intact, also compares the data with the other members'. Publishes the
    /// result under `scrub_number`, and returns the time at which it ended.
    async fn scrub(&self, scrub_number: u64) -> SystemTime {
        tracing::info!("scrubbing the files");
        let tracker = self.shard.host().shared.metrics.operations.begin(OperationKind::Scrub);
        let mut read_bytes = 0;
        let mut outcome = self.scrub_store(&mut read_bytes, &tracker).await;
        if outcome.is_ok() {
            outcome = self.scrub_log(&mut read_bytes, &tracker).await;
        }
        match outcome {
            Err(damage) => self.restarter().record_damage(RepairCause::Damaged, &damage),
            Ok(()) => {
                tracker.begin_verifying();
                self.compare_data().await;
                self.record_clean_scrub().await;
            }
        }
        let damage = self.restarter().first_damage();
        let ended_at = SystemTime::now();
        if damage.is_none() {
            tracing::info!(bytes = read_bytes, "the scrub found no damage");
        }
        self.shard.state().scrubs.update(|it| {
            if damage.is_none() {
                it.scrubbed = unix_seconds(ended_at);
            }
            it.ended = scrub_number;
            it.bytes = read_bytes;
            it.damage = damage;
        });
        ended_at
    }

    /// Verifies each file of the store, and adds the bytes read to `read_bytes`. The error
    /// describes the first damage.
    async fn scrub_store(&self, read_bytes: &mut u64, tracker: &Tracker) -> Result<(), String> {
        let listed_files = || self.shard.published().view.snapshot().files();
        let mut files_to_verify = Vec::new();
        // The manifest exists only after the first checkpoint.
        if self.shard.published().sizes.checkpoint > 0 {
            files_to_verify.push(StoredFile::manifest());
        }
        files_to_verify.extend(listed_files());
        let engine_dir = self.config.engine_dir();
        let paths: Vec<_> = files_to_verify.iter().map(|it| engine_dir.join(&it.name)).collect();
        let measure = move || paths.iter().flat_map(fs::metadata).map(|it| it.len()).sum::<u64>();
        tracker.start(self.pool.run(measure).await + self.log_bytes());
        for file in files_to_verify {
            let path = engine_dir.join(&file.name);
            let is_manifest = file.name == CHECKPOINT_FILE;
            let file_to_verify = file.clone();
            let tracker = tracker.clone();
            let verified = self.pool.run(move || {
                verify_file(&path, tracker, |name, reader| {
                    // The trailer at the end of the file has the length of its data, which the
                    // verification needs first.
                    let last_chunk =
                        reader.read_last_chunk().map_err(|error| format!("{name}: {error}"))?;
                    file_to_verify.verify(name, &last_chunk, |out| reader.read(out))
                })
            });
            match verified.await {
                Ok(file_bytes) => *read_bytes += file_bytes,
                Err(damage) => {
                    // Damage counts only if the store still lists the file. Wait before checking:
                    // installing a snapshot deletes the old files before it updates that list.
                    runtime::sleep(STOP_CHECK_INTERVAL).await;
                    if is_manifest || listed_files().contains(&file) {
                        self.shard
                            .state()
                            .scrubs
                            .update(|it| it.is_index_damaged = file.is_index());
                        return Err(damage);
                    }
                }
            }
        }
        Ok(())
    }

    fn log_bytes(&self) -> u64 {
        self.inbox.durable_segment_ends.borrow().iter().map(|end| u64::from(end.offset)).sum()
    }

    /// Verifies the durable part of each log segment, and adds the bytes read to `read_bytes`. The
    /// error describes the first damage.
    async fn scrub_log(&self, read_bytes: &mut u64, tracker: &Tracker) -> Result<(), String> {
        let segment_ends = || self.inbox.durable_segment_ends.borrow().clone();
        // The log has changed since the scrub began, and merges may have deleted files.
        tracker.correct(*read_bytes, *read_bytes + self.log_bytes());
        for end in segment_ends() {
            let path = self.config.log_dir().join(salvage::file_name(end.segment));
            let tracker = tracker.clone();
            let verified = self.pool.run(move || {
                verify_file(&path, tracker, |name, reader| {
                    salvage::verify(name, end, |out| reader.read(out)).map_err(|it| it.to_string())
                })
            });
            match verified.await {
                Ok(file_bytes) => *read_bytes += file_bytes,
                Err(damage) => {
                    // Damage counts only if the log still uses the segment. Wait for the list of
                    // used segments, which is refreshed only once per heartbeat interval.
                    runtime::sleep(STOP_CHECK_INTERVAL + 2 * self.config.heartbeat_interval).await;
                    if segment_ends().iter().any(|used| used.segment == end.segment) {
                        return Err(damage);
                    }
                }
            }
        }
        Ok(())
    }

    /// Compares the hash of the newest revision with the other members', and stops for a repair if
    /// a majority differs.
    async fn compare_data(&self) {
        let view = self.shard.published().view.clone();
        // With fewer than three members, the others cannot be a majority.
        if view.members().len() > 2 && self.comparer.is_outvoted(&view).await {
            self.restarter().stop_to_replace_data();
        }
    }

    /// After a scrub without damage, records its time, and rewrites the files `disk`, `disk.copy`,
    /// `members` and `identity.json` if they are wrong.
    async fn record_clean_scrub(&self) {
        if let Err(error) = self.roster.restore_files().await {
            tracing::warn!("{error}");
        }
        let known = self.known_members();
        let state_dir = self.config.state_dir();
        let write = move || {
            fs::write(state_dir.join(SCRUBBED_FILE), "").ok();
            known.map(|it| it.write(&state_dir).and_then(|()| it.restore_identity(&state_dir)))
        };
        if let Some(Err(error)) = self.pool.run(write).await {
            tracing::warn!("{error}");
        }
    }

    /// Stops a member with known damage for its repair, as soon as the cluster can do without it. A
    /// member without peers stops only for a damaged index, which it can rebuild.
    async fn stop_when_damaged(&self) {
        let mut has_warned = false;
        loop {
            runtime::sleep(STOP_CHECK_INTERVAL).await;
            let scrub_status = self.shard.state().scrubs.get();
            if scrub_status.damage.is_none() {
                continue;
            }
            let is_alone = !self.restarter().has_peers();
            let published = self.shard.published();
            let member = DamagedMember {
                id: self.shard.state().identity.member,
                published: &published,
                has_peers: !is_alone,
                is_index_damaged: scrub_status.is_index_damaged,
            };
            if member.may_stop(async |voter| self.is_peer_damaged(voter).await).await {
                // After the stop, the recorded damage makes the process restart and repair its
                // files.
                return self.stop.request();
            }
            if !has_warned {
                has_warned = true;
                tracing::warn!(
                    "this member keeps running despite the damage: {}",
                    if is_alone {
                        "no other member has its data. Try to take a backup before it stops"
                    } else {
                        "the others have no quorum without it, or are repairing their own files \
                         first"
                    }
                );
            }
        }
    }

    /// Whether another member reports damage. `None` if it is not connected, or does not respond.
    async fn is_peer_damaged(&self, member: MemberId) -> Option<bool> {
        let transport = &self.comparer.transport;
        transport.connected_since(member)?;
        let report = member_reports::request(transport, member).await.ok()?;
        Some(!report.damage.is_empty())
    }
}

/// Verifies a file, reading it at a throttled rate. Returns the number of bytes read, or a
/// description of the damage.
fn verify_file(
    path: &Path,
    tracker: Tracker,
    verify: impl FnOnce(&str, &mut SlowReader) -> Result<(), String>,
) -> Result<u64, String> {
    let name = path.display().to_string();
    match SlowReader::open(path, tracker) {
        Ok(mut reader) => verify(&name, &mut reader).map(|()| reader.offset),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(format!("{name} is missing")),
        Err(error) if error.raw_os_error() == Some(libc::EIO) => Err(format!("{name}: {error}")),
        // Only `ENOENT` and `EIO` show damage. Skip a file that fails to open for another reason,
        // such as a lack of descriptors.
        Err(error) => {
            tracing::warn!(%error, "the scrub is skipping {name}");
            Ok(0)
        }
    }
}
