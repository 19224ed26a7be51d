//! Decides what the bucket gets. The leader uploads. The other members list the new objects, to learn which entries to keep.
//!
//! The bucket is the only shared state, so a new leader goes on after its last object. Two leaders may overlap for a moment: they
//! upload the same entries, which does no harm.
//!
//! The bucket may have another history than this cluster, for example after a restore. So a member continues only a timeline in
//! which it has found an entry that it has applied. Otherwise it begins a new one, with a base.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use urd_base::ids::{Index, MemberId};
use urd_base::limits::{
    ARCHIVE_BASE_LOG_BYTES, ARCHIVE_EXPIRY_INTERVAL, ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN,
};
use urd_engine::Export;

use super::backlog::Backlog;
use super::listing::Listing;
use super::settings::{Seen, Settings};
use super::upload::Upload;
use crate::archive::catalogue::{Kind, Moment, Piece, Span};
use crate::archive::file::{self, Error, Owner, Record, UNKNOWN};
use crate::archive::queue::Needed;
use crate::archive::{Status, Time};

/// Prefix of the marker object `cluster-ID`, which names the cluster that owns the archive.
const OWNER: &str = "cluster";
/// Suffix of the marker object `cluster-lost`, which a leader writes if the bucket has revisions that its cluster has lost.
/// Members that see the marker refuse to upload, unless `--restore-from` names this bucket.
const LOST: &str = "lost";
const LOSS: &str = "it has data that this cluster has lost. Restore them with --restore-from in empty directories. To keep this \
                    cluster's data, use another prefix, or add --restore-from with this URL";
/// Target size of a log object. Once this many bytes of entries wait, the leader uploads before the upload interval is over.
const LOG_BYTES: usize = 16 << 20;
/// Number of log objects after which a new base snapshot is due, since a restore makes a request for each.
const LOGS_MAX: usize = 10_000;
/// The most expired objects that one step of the uploader deletes from the bucket.
const REMOVALS_MAX: usize = 32;
/// Interval at which the whole bucket is listed again, to notice objects that another member has deleted.
const LISTING_INTERVAL: Duration = Duration::from_secs(3600);

pub(in crate::archive) struct Uploader {
    settings: Settings,
    status: Arc<Status>,
    needed: Needed,
    backlog: Backlog,
    /// The bucket's objects, and the time of the last full listing. `None` after an error.
    listing: Option<(Listing, Instant)>,
    /// Where uploads continue: the bucket's timeline (one branch of history) and its last entry. `None` unless that entry is
    /// known to match this member's log.
    checked: Option<(u64, Moment)>,
    base: Option<(Piece, Export, Upload)>,
    /// When to list the bucket and upload next. `true` marks a retry after an error, which even a large backlog does not hasten.
    due: (Instant, bool),
    has_led: bool,
    expires: Instant,
}

impl Uploader {
    /// Sets `needed` to the first raft entry not known to be in the bucket, so that the replay at a start queues it and all later
    /// ones for upload.
    pub(in crate::archive) fn announce_needs(settings: &Settings, needed: &Needed) {
        needed.set(settings.read_progress().map(|(_, end)| end.index.next()));
    }

    pub(in crate::archive) fn new(settings: Settings, status: Arc<Status>, needed: Needed) -> Self {
        let (checked, now) = (settings.read_progress(), Instant::now());
        let (backlog, listing, base, due) = (Backlog::default(), None, None, (now, false));
        Self {
            settings,
            status,
            needed,
            backlog,
            listing,
            checked,
            base,
            due,
            has_led: false,
            expires: now,
        }
    }

    /// Queues `records`, and uploads what is due. True while a base snapshot is partly uploaded: call again soon.
    pub(in crate::archive) fn step(
        &mut self,
        seen: &Seen,
        records: Vec<Record>,
        is_ending: bool,
    ) -> bool {
        records.into_iter().for_each(|record| self.backlog.push(record));
        if seen.leads != std::mem::replace(&mut self.has_led, seen.leads) {
            (self.base, self.listing, self.due) = (None, None, (Instant::now(), false));
        }
        let (now, (due, is_retry)) = (Instant::now(), self.due);
        let is_urgent = match seen.leads {
            _ if is_ending => self.base.is_none(),
            true => self.backlog.bytes >= LOG_BYTES,
            // A follower keeps entries in memory until it sees that the leader has uploaded them. If they pile up, it lists the
            // bucket before the upload interval is over, at most once a second.
            false => {
                self.backlog.bytes >= 2 * LOG_BYTES
                    && now + self.settings.interval >= due + ARCHIVE_RETRY_MIN
            }
        };
        let is_due = now >= due || is_urgent && !is_retry;
        if seen.view.applied() == Index(0) || !is_due && (is_retry || self.base.is_none()) {
            return false;
        }
        let done = if is_due { self.synchronize(seen, now, is_ending) } else { Ok(()) };
        let done = done.and_then(|()| self.continue_base());
        if let Err(error) = &done {
            let pause = (self.settings.interval / 2).clamp(ARCHIVE_RETRY_MIN, ARCHIVE_RETRY_MAX);
            (self.listing, self.base, self.due) = (None, None, (Instant::now() + pause, true));
            if !self.status.is_failing.swap(true, Relaxed) {
                tracing::warn!(
                    "cannot archive: {error}; this member still serves requests, and tries again"
                );
            }
        } else if self.status.is_failing.swap(false, Relaxed) {
            tracing::info!("the archive works again");
        }
        self.base.is_some()
    }

    fn synchronize(&mut self, seen: &Seen, now: Instant, is_ending: bool) -> Result<(), Error> {
        self.due = (now + self.settings.interval, false);
        self.list(seen, now)?;
        if seen.leads {
            self.check_not_behind(seen)?;
        }
        self.check(seen);
        if seen.leads {
            self.upload(seen)?;
        } else if is_ending {
            // At shutdown a follower uploads too: it may be the former leader, and the new one may be stopping as well. Entries
            // that are uploaded twice do no harm.
            self.listing.iter().try_for_each(|(listing, _)| self.check_owner(listing, false))?;
            self.upload_logs()?;
        }
        self.record_progress();
        if seen.leads && now >= self.expires {
            self.expire(seen.time, now)?;
        }
        Ok(())
    }

    fn listing(&mut self) -> &mut Listing {
        &mut self.listing.as_mut().expect("invariant: the bucket is listed first").0
    }

    fn list(&mut self, seen: &Seen, now: Instant) -> Result<(), Error> {
        let known = self.listing.take().filter(|(listing, since)| {
            let newest = listing.catalogue.spans().last().map(|span| span.end().index);
            let lacks_base = newest != listing.catalogue.pieces().last().map(|it| it.end.index);
            now < *since + LISTING_INTERVAL && (seen.leads || !lacks_base)
        });
        let Some((mut listing, since)) = known else {
            let listing = Listing::of(&self.settings.address)?;
            self.check_owner(&listing, seen.leads)?;
            self.listing = Some((listing, now));
            return Ok(());
        };
        listing.update()?;
        self.listing = Some((listing, since));
        Ok(())
    }

    fn check_owner(&self, listing: &Listing, leads: bool) -> Result<(), Error> {
        let own = format!("{}\n", self.settings.cluster);
        // An object named `cluster-ID` shows which cluster owns the bucket. The id is in the name, because members may only have
        // permission to list objects, not to read them.
        let name = |cluster: &str| format!("{OWNER}-{}", cluster.trim_end());
        let owners = listing.client.list(Some(OWNER))?.into_iter().map(|(name, _)| name);
        let owners: Vec<String> = owners.filter(|it| it.starts_with(&name(""))).collect();
        match owners.iter().find(|it| **it != name(&own)) {
            Some(other) if !self.settings.takes_over => {
                return Err(self.refusal(match *other == name(LOST) {
                    true => LOSS.to_owned(),
                    false => format!("it belongs to {other}: give each cluster another prefix"),
                }));
            }
            Some(other) if leads => listing.client.delete(other)?,
            _ => {}
        }
        if leads && !owners.contains(&name(&own)) {
            listing.client.put(&name(&own), own.as_bytes())?;
        }
        Ok(())
    }

    /// Fails if the bucket has a newer revision than this leader. Uploads of older data would become the archive's newest state,
    /// and retention would delete the newer data. Cluster ids cannot reveal this: a wiped cluster gets its former id again.
    fn check_not_behind(&mut self, seen: &Seen) -> Result<(), Error> {
        let last = self.listing().catalogue.pieces().last().copied();
        let Some(last) = last.filter(|it| it.end.revision > seen.view.revision()) else {
            return Ok(());
        };
        if self.checked.is_some_and(|(timeline, _)| timeline == last.timeline) {
            // The bucket is ahead of this member on the same timeline, so fail without marking the cluster's data as lost: either
            // another member leads by now, or the data directory is an older copy.
            let revision = last.end.revision;
            return Err(
                self.refusal(format!("it has revision {revision}, which this member lacks"))
            );
        }
        if self.settings.takes_over || self.checked.is_some() {
            return Ok(());
        }
        self.listing().client.put(&format!("{OWNER}-{LOST}"), b"")?;
        Err(self.refusal(LOSS.to_owned()))
    }

    fn refusal(&self, reason: String) -> Error {
        Error::io("use", &self.settings.address.object(""))(std::io::Error::other(reason))
    }

    /// Records in `checked` whether the bucket's last entry matches this member's log, so that uploads can continue after it.
    fn check(&mut self, seen: &Seen) {
        let Some(last) = self.listing().catalogue.pieces().last().copied() else {
            // The bucket has no snapshot or log, so forget the upload position, unless a base snapshot is being uploaded.
            return self.checked = self.checked.filter(|_| self.base.is_some());
        };
        if self.base.as_ref().is_some_and(|(base, ..)| {
            (base.timeline, base.end.index) > (last.timeline, last.end.index)
        }) {
            return;
        }
        let own = self.backlog.starting_at(last.end.index).next().map(|it| it.moment.revision);
        let is_checked = self.checked.is_some_and(|(timeline, _)| timeline == last.timeline);
        let is_same = match own.filter(|revision| *revision != UNKNOWN) {
            Some(revision) => {
                revision == last.end.revision || is_checked && revision > last.end.revision
            }
            None => is_checked && (last.end.index <= seen.view.applied() || !seen.leads),
        };
        self.checked = is_same.then_some((last.timeline, last.end));
    }

    fn upload(&mut self, seen: &Seen) -> Result<(), Error> {
        self.upload_logs()?;
        if self.base.is_some() {
            return Ok(());
        }
        let catalogue = &self.listing.as_ref().expect("invariant: it is listed").0.catalogue;
        let (span, last) = (catalogue.spans().pop(), catalogue.pieces().last().copied());
        let is_lacking = self.checked.is_none_or(|(_, end)| end.index < seen.view.applied());
        let is_restorable = span.as_ref().map(|it| (it.timeline(), it.end().index))
            == last.map(|it| (it.timeline, it.end.index));
        if !is_lacking
            && is_restorable
            && !span.is_some_and(|span| self.is_base_due(&span, seen.time))
        {
            return Ok(());
        }
        if is_lacking && let Some((_, end)) = self.checked {
            tracing::warn!(after = %end.index, "the archive has a gap; it continues with a new base");
            self.status.gaps.fetch_add(1, Relaxed);
        }
        let timeline = self.checked.map_or(last.map_or(1, |it| it.timeline + 1), |it| it.0);
        let end =
            Moment { index: seen.view.applied(), revision: seen.view.revision(), time: seen.time };
        let (piece, export) =
            (Piece { timeline, kind: Kind::Base, first: end.index, end }, seen.view.export());
        let upload = self.begin(&piece, export.bytes());
        self.checked = self.checked.filter(|_| !is_lacking).or(Some((timeline, end)));
        self.base = Some((piece, export, upload));
        Ok(())
    }

    /// Whether a new base snapshot is due: the last one is too old, or the log objects since then are too large or too many.
    fn is_base_due(&self, span: &Span, time: Time) -> bool {
        let Some((listing, _)) = &self.listing else { return false };
        let ((base, logs), retention) = (span.files_from(|_| true), self.settings.retention);
        let bytes: u64 = logs.iter().map(|log| listing.object(log).1).sum();
        let age = Duration::from_millis(time.0.saturating_sub(base.end.time.0));
        bytes >= listing.object(&base).1.max(ARCHIVE_BASE_LOG_BYTES)
            || logs.len() >= LOGS_MAX
            || !logs.is_empty() && !retention.is_zero() && age >= retention
    }

    fn begin(&self, piece: &Piece, bytes: u64) -> Upload {
        let (listing, _) = self.listing.as_ref().expect("invariant: the bucket is listed first");
        let mut upload = Upload::begin(&listing.client, &self.settings.recipients, piece, bytes);
        // The object's header has member id 0, because any member may write the bucket's next object.
        let owner = Owner { cluster: self.settings.cluster, member: MemberId(0) };
        upload.write(&file::encode_head(owner, piece.timeline, piece.kind, piece.first));
        upload
    }

    /// Uploads the applied raft entries that follow the last entry in the bucket, as one or more log objects.
    fn upload_logs(&mut self) -> Result<(), Error> {
        while let Some((timeline, mut end)) = self.checked {
            let (first, mut bytes) = (end.index.next(), 0);
            let fitting = self.backlog.starting_at(first).take_while(|record| {
                let before = bytes;
                bytes += record.batch.len() + file::RECORD_HEAD_BYTES;
                before < LOG_BYTES
            });
            let mut records: Vec<Record> = fitting.cloned().collect();
            for Record { moment, .. } in &mut records {
                // Keep the archive's times from going backwards: the clock of the former leader may be ahead.
                moment.time = moment.time.max(end.time);
                end = Moment { revision: moment.revision.max(end.revision), ..*moment };
            }
            let Some(term) = records.last().map(|last| last.term) else { break };
            let mut upload = self.begin(&Piece { timeline, kind: Kind::Log, first, end }, 0);
            for record in &records {
                upload.write(&file::encode_record(record));
                upload.write(&record.batch);
            }
            upload.write(&file::encode_end(records.len() as u64, end, term));
            let (name, bytes) = upload.finish()?;
            self.listing().add(name, bytes);
            self.checked = Some((timeline, end));
        }
        Ok(())
    }

    /// Uploads the next part of the unfinished base snapshot, if there is one.
    fn continue_base(&mut self) -> Result<(), Error> {
        let Some((piece, mut export, mut upload)) = self.base.take() else { return Ok(()) };
        let damaged = |damage| Error::damaged(&self.settings.address.object(&piece.name()), damage);
        while let Some(chunk) = export.next_chunk().map_err(damaged)? {
            upload.write(&(chunk.len() as u32).to_le_bytes());
            upload.write(&chunk);
            if upload.send()? {
                self.base = Some((piece, export, upload));
                return Ok(());
            }
        }
        let (name, bytes) = upload.finish()?;
        tracing::info!(index = %piece.end.index, revision = %piece.end.revision, bytes, "archived a base");
        self.listing().add(name, bytes);
        self.expires = Instant::now();
        self.record_progress();
        Ok(())
    }

    /// Drops raft entries from memory once they are in the bucket, and records the upload position on disk and in the metrics.
    fn record_progress(&mut self) {
        let Some((timeline, end)) = self.checked else { return };
        self.backlog.keep_from(end.index);
        self.needed.set(Some(end.index.next()));
        let newest = self.listing().catalogue.spans().pop().filter(|it| it.timeline() == timeline);
        newest.inspect(|span| self.status.complete(span.end()));
        let text = Piece { timeline, kind: Kind::Base, first: end.index, end }.name() + "\n";
        if fs::read_to_string(&self.settings.progress).ok().as_ref() != Some(&text) {
            // Ignore a failure to save the upload position: at worst, the member uploads a new base snapshot after a restart.
            fs::write(&self.settings.progress, text).ok();
        }
    }

    /// Deletes up to `REMOVALS_MAX` objects that no restore to a time within `--archive-retention` needs.
    fn expire(&mut self, time: Time, now: Instant) -> Result<(), Error> {
        let (current, retention) =
            (self.base.as_ref().map(|it| it.0.end.index), self.settings.retention);
        let mut expired = self.listing().catalogue.expired(time, retention, current);
        let has_more = expired.len() > REMOVALS_MAX;
        self.expires = if has_more {
            now
        } else {
            now + ARCHIVE_EXPIRY_INTERVAL.min(retention.max(self.settings.interval))
        };
        expired.truncate(REMOVALS_MAX);
        let listing = self.listing();
        for piece in &expired {
            let (name, _) = listing.object(piece);
            listing.client.delete(&name)?;
            listing.sizes.remove(&name);
        }
        listing.catalogue.remove(&expired);
        Ok(())
    }
}
