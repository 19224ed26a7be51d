//! When the uploader lists the archive and uploads. All times are those of a monotonic clock.

use std::time::Duration;

use urd_base::limits::{ARCHIVE_CHECK_INTERVAL, ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN};

use super::inputs::UploaderSettings;

/// Interval at which all files are listed, to notice other clusters.
const SURVEY_INTERVAL: Duration = Duration::from_secs(600);

/// The work of a step. Each kind of listing includes those before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct DueWork {
    /// List the newest files, and upload the entries that the archive lacks.
    pub(super) uploads: bool,
    /// List the files that a restore needs, to notice that one has vanished.
    pub(super) checks: bool,
    /// List all files.
    pub(super) surveys: bool,
}

/// The time at which each kind of work is due. At first all are.
#[derive(Default)]
pub(super) struct Schedule {
    upload: Duration,
    check: Duration,
    survey: Duration,
    /// When the last work began.
    last: Duration,
    /// After an error, the time before which nothing is tried.
    retry: Option<Duration>,
}

impl Schedule {
    /// The work that is due: an upload, a check (a listing of the files that a restore needs), or a survey (a listing of all
    /// files). With `is_urgent`, an upload need not wait for its interval. `None` also during the pause after an error.
    pub(super) fn due(&self, now: Duration, is_urgent: bool) -> Option<DueWork> {
        if self.is_paused(now) {
            return None;
        }
        let surveys = now >= self.survey;
        let work = DueWork {
            uploads: now >= self.upload || is_urgent,
            checks: now >= self.check || surveys,
            surveys,
        };
        if work.uploads || work.checks { Some(work) } else { None }
    }

    pub(super) fn is_paused(&self, now: Duration) -> bool {
        self.retry.is_some_and(|retry| now < retry)
    }

    pub(super) fn has_rested(&self, now: Duration) -> bool {
        now >= self.last + ARCHIVE_RETRY_MIN
    }

    /// Schedules the next run of each kind of `work` that begins `now`. A check lists the files that a restore needs, a survey
    /// all.
    pub(super) fn record(&mut self, work: DueWork, settings: &UploaderSettings, now: Duration) {
        self.last = now;
        self.retry = None;
        if work.uploads {
            self.upload = now + settings.interval;
        }
        if work.checks {
            // Files expire after a check, so a short retention needs more of them.
            let mut interval = ARCHIVE_CHECK_INTERVAL;
            if !settings.retention.is_zero() {
                interval = interval.min(settings.retention.max(settings.interval));
            }
            self.check = now + interval;
        }
        if work.surveys {
            self.survey = now + SURVEY_INTERVAL;
        }
    }

    /// After an error a file may exist or not, so the next attempt checks first.
    pub(super) fn record_error(&mut self, settings: &UploaderSettings, now: Duration) {
        self.retry =
            Some(now + (settings.interval / 2).clamp(ARCHIVE_RETRY_MIN, ARCHIVE_RETRY_MAX));
        self.upload = now;
        self.check = now;
    }

    /// Makes an upload due at `time` at the latest.
    pub(super) fn upload_by(&mut self, time: Duration) {
        self.upload = self.upload.min(time);
    }

    /// Makes an upload due at once, even after an error.
    pub(super) fn upload_now(&mut self) {
        self.upload = Duration::ZERO;
        self.retry = None;
    }

    pub(super) fn check_now(&mut self) {
        self.check = Duration::ZERO;
    }

    pub(super) fn survey_now(&mut self) {
        self.survey = Duration::ZERO;
    }
}
