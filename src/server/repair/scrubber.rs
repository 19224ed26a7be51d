//! Reads all files at a low pace, compares the data with those of the other members, and decides when to stop for a repair.
//!
//! Merges and checkpoints delete files meanwhile. So a file counts as damaged only if the member still uses it afterwards.
//!
//! A member with damage that no read has met can go on. It stays, and is not healthy, while the cluster needs it for a majority.

use std::fs;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_lite::future::zip;
use urd_api::node::StateAccess;
use urd_base::ids::MemberId;
use urd_config::Config;
use urd_engine::{CHECKPOINT_FILE, StoredFile};
use urd_member::repair::{DamagedMember, RepairCause};
use urd_runtime::{self as runtime, Pool};
use urd_system::stop::Stop;
use urd_wal::salvage;

use super::divergence;
use super::known::KnownMembers;
use super::restart::Restarter;
use super::session::REPAIRED;
use super::slow_reader::SlowReader;
use crate::clock::unix_seconds;
use crate::data_dir::StoredIdentity;
use crate::hashes::comparer::Comparer;
use crate::log_shard::inbox::Inbox;
use crate::shard::Shard;
use crate::tasks::member_reports;

/// The file whose modification time records the last scrub. If it is not empty, no scrub has run yet, and the time is that of the
/// member's first start.
const SCRUBBED: &str = "scrubbed";
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A page's checksum is verified at its first read. Doing so at every read is too slow, so only this many repeated reads per
/// `LOOK_INTERVAL`, of all pages together, verify a checksum again.
const RECHECKS: u32 = 512;
/// Interval at which a damaged member checks whether it can stop for a repair.
const STOP_INTERVAL: Duration = Duration::from_millis(500);

pub struct Scrubber {
    pub shard: Rc<Shard>,
    pub comparer: Comparer,
    pub inbox: Rc<Inbox>,
    pub config: Config,
    pub identity: StoredIdentity,
    pub stop: Stop,
    pub pool: Pool,
}

impl Scrubber {
    /// Restores the times of the last scrub and repair from their files. Then, for as long as the member runs, scrubs (reads all
    /// files to find damage) when that is due, and stops a damaged member for its repair.
    pub async fn run(self) {
        let state = self.config.state_dir();
        let scrubs = &self.shard.state().scrubs;
        let time = |name| fs::metadata(state.join(name)).and_then(|it| it.modified()).ok();
        // The interval counts from the first start. An empty file would mean that a scrub has run.
        if time(SCRUBBED).is_none() {
            let path = state.join(SCRUBBED);
            self.pool.run(move || fs::write(path, "not yet\n").ok()).await;
        }
        let was_scrubbed = fs::metadata(state.join(SCRUBBED)).is_ok_and(|file| file.len() == 0);
        scrubs.update(|it| {
            it.repaired = time(REPAIRED)
                .and_then(|it| it.duration_since(UNIX_EPOCH).ok())
                .unwrap_or_default();
            it.scrubbed = if was_scrubbed { time(SCRUBBED).map_or(0, unix_seconds) } else { 0 };
        });
        let last = time(SCRUBBED).unwrap_or_else(SystemTime::now);
        zip(zip(self.scrub_when_due(last), self.watch()), self.stop_when_damaged()).await;
    }

    /// Periodically saves a changed member list for use in repairs, reports known damage to health probes, and refills the
    /// engine's budget for verifying page checksums on repeated reads.
    async fn watch(&self) {
        let mut written = None;
        loop {
            if let Some(damage) = self.shard.host().shared.metrics.archive.damage.get()
                && self.restarter().found().is_none()
            {
                self.restarter().record(RepairCause::Damaged, &damage.to_string());
            }
            let damage = self.restarter().found();
            urd_engine::allow_rechecks(if damage.is_some() { u32::MAX } else { RECHECKS });
            self.shard.state().scrubs.update(|it| it.damage = damage);
            if let Some(known) = self.known().filter(|known| written.as_ref() != Some(known)) {
                self.restarter().set_has_peers(known.members().len() > 1);
                let copy = known.clone();
                let state = self.config.state_dir();
                // Only warn if the member list for repairs cannot be saved, as on a full disk: the next scrub saves it.
                if let Err(error) = runtime::spawn_blocking(move || copy.write(&state)).await {
                    tracing::warn!("{error}");
                }
                written = Some(known);
            }
            runtime::tick(LOOK_INTERVAL).await;
        }
    }

    fn restarter(&self) -> &Restarter {
        &self.shard.host().shared.restarter
    }

    /// The members and this member's identity, to be saved for a repair. `None` while a joining member has no list yet.
    fn known(&self) -> Option<KnownMembers> {
        let published = self.shard.published();
        let members = published.view.members();
        if members.is_empty() {
            return None;
        }
        Some(KnownMembers::new(&self.identity, members.iter()))
    }

    /// Reads all files to find damage, in each scrub interval after `last` and on request. If they are intact, also compares the
    /// data with those of the other members.
    async fn scrub_when_due(&self, mut last: SystemTime) {
        let scrubs = &self.shard.state().scrubs;
        let interval = self.config.scrub_interval;
        loop {
            runtime::tick(LOOK_INTERVAL).await;
            // A last scrub in the future means a wrong clock, so a scrub is due.
            let is_due = !interval.is_zero() && !last.elapsed().is_ok_and(|it| it < interval);
            let Some(number) = scrubs.begin(is_due && !self.shard.is_starting()) else { continue };
            tracing::info!("scrubbing the files");
            let mut bytes = 0;
            let mut outcome = self.scrub_store(&mut bytes).await;
            if outcome.is_ok() {
                outcome = self.scrub_log(&mut bytes).await;
            }
            match outcome {
                Err(damage) => self.restarter().record(RepairCause::Damaged, &damage),
                Ok(()) => {
                    self.compare_data().await;
                    self.write_small_files().await;
                }
            }
            let damage = self.restarter().found();
            last = SystemTime::now();
            if damage.is_none() {
                tracing::info!(bytes, "the scrub has found no damage");
            }
            scrubs.update(|it| {
                if damage.is_none() {
                    it.scrubbed = unix_seconds(last);
                }
                it.ended = number;
                it.bytes = bytes;
                it.damage = damage;
            });
        }
    }

    /// Verifies each file of the store, and adds the bytes read to `bytes`. The error describes the first damage.
    async fn scrub_store(&self, bytes: &mut u64) -> Result<(), String> {
        let files = || self.shard.published().view.snapshot().files();
        let mut all = Vec::new();
        if self.shard.published().sizes.checkpoint > 0 {
            all.push(StoredFile::manifest());
        }
        all.extend(files());
        for file in all {
            let path = self.config.engine_dir().join(&file.name);
            let is_manifest = file.name == CHECKPOINT_FILE;
            let listed = file.clone();
            let verified = self.pool.run(move || {
                read(&path, |name, reader| {
                    let last = reader.last().map_err(|error| format!("{name}: {error}"))?;
                    listed.verify(name, &last, |out| reader.read(out))
                })
            });
            match verified.await {
                Ok(read) => *bytes += read,
                Err(damage) => {
                    // Damage counts only if the store still lists the file. Wait before checking: installing a snapshot
                    // deletes the old files before it updates that list.
                    runtime::sleep(STOP_INTERVAL).await;
                    if is_manifest || files().contains(&file) {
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

    /// Verifies the durable part of each log segment, and adds the bytes read to `bytes`. The error describes the first damage.
    async fn scrub_log(&self, bytes: &mut u64) -> Result<(), String> {
        let parts = || self.inbox.log_parts.borrow().clone();
        for end in parts() {
            let path = self.config.log_dir().join(salvage::file_name(end.segment));
            let verified = self.pool.run(move || {
                read(&path, |name, reader| {
                    salvage::verify(name, end, |out| reader.read(out)).map_err(|it| it.to_string())
                })
            });
            match verified.await {
                Ok(read) => *bytes += read,
                Err(damage) => {
                    // Damage counts only if the log still uses the segment. Wait for the list of used segments, which is
                    // refreshed only once per heartbeat interval.
                    runtime::sleep(STOP_INTERVAL + 2 * self.config.heartbeat_interval).await;
                    if parts().iter().any(|part| part.segment == end.segment) {
                        return Err(damage);
                    }
                }
            }
        }
        Ok(())
    }

    /// Compares the hash of the newest revision with the other members', and stops for a repair if a majority differs.
    async fn compare_data(&self) {
        let view = self.shard.published().view.clone();
        // With fewer than three members, the others cannot be a majority.
        if view.members().len() > 2 && self.comparer.is_outvoted(&view).await {
            divergence::replace_own(self.restarter(), &self.stop);
        }
    }

    /// After a scrub without damage, records its time, and rewrites the files `members` and `identity.json` if they are wrong.
    async fn write_small_files(&self) {
        let known = self.known();
        let state = self.config.state_dir();
        let write = move || {
            fs::write(state.join(SCRUBBED), "").ok();
            known.map(|it| it.write(&state).and_then(|()| it.restore_identity(&state)))
        };
        if let Some(Err(error)) = self.pool.run(write).await {
            tracing::warn!("{error}");
        }
    }

    /// Stops a member with known damage for its repair, as soon as the cluster can do without it. A member without peers stops
    /// only for a damaged index, which it can rebuild.
    async fn stop_when_damaged(&self) {
        let mut has_warned = false;
        loop {
            runtime::sleep(STOP_INTERVAL).await;
            let state = self.shard.state().scrubs.get();
            if state.damage.is_none() {
                continue;
            }
            let is_alone = !self.restarter().has_peers();
            let published = self.shard.published();
            let member = DamagedMember {
                id: self.shard.state().identity.member,
                published: &published,
                has_peers: !is_alone,
                is_index_damaged: state.is_index_damaged,
            };
            if member.may_stop(async |voter| self.is_damaged(voter).await).await {
                return self.stop.request();
            }
            if !has_warned {
                has_warned = true;
                tracing::warn!(
                    "this member goes on with the damage: {}",
                    match is_alone {
                        true => "no other one has its data. Try to take a backup before it stops",
                        false =>
                            "the others have no majority without it, or repair their files first",
                    }
                );
            }
        }
    }

    /// Whether another member reports damage. `None` if it is not connected, or does not respond.
    async fn is_damaged(&self, member: MemberId) -> Option<bool> {
        let transport = &self.comparer.transport;
        transport.connected_since(member)?;
        let report = member_reports::request(transport, member).await.ok()?;
        Some(!report.damage.is_empty())
    }
}

/// Verifies a file, reading it at a throttled rate. Returns the number of bytes read, or a description of the damage.
fn read(
    path: &Path,
    verify: impl FnOnce(&str, &mut SlowReader) -> Result<(), String>,
) -> Result<u64, String> {
    let name = path.display().to_string();
    match SlowReader::open(path) {
        Ok(mut reader) => verify(&name, &mut reader).map(|()| reader.offset),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(format!("{name} is missing")),
        Err(error) if error.raw_os_error() == Some(libc::EIO) => Err(format!("{name}: {error}")),
        // Only `ENOENT` and `EIO` show damage. Skip a file that fails to open for another reason, such as a lack of descriptors.
        Err(error) => {
            tracing::warn!(%error, "the scrub skips {name}");
            Ok(0)
        }
    }
}
