//! Metrics of the archive for point-in-time restores. They are missing without an archive.

use std::sync::atomic::Ordering::Relaxed;

use urd_formats::archive::ArchiveStatus;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, status: &ArchiveStatus) {
    if !status.is_on.load(Relaxed) {
        return;
    }
    let help = "Whether archiving is failing, for example because the archive's disk is full.";
    page.gauge("urd_archive_failing", help, u8::from(status.is_failing.load(Relaxed)));
    let help = "Times that the archive missed entries and needed a new base.";
    page.counter("urd_archive_gaps_total", help, status.gaps.load(Relaxed));
    let help = "Whether restoring this cluster's data requires naming its timeline explicitly.";
    page.gauge("urd_archive_needs_name", help, u8::from(status.needs_name.load(Relaxed)));
    let help = "Times that an expired file of the archive could not be removed.";
    let refused = status.refused_removals.load(Relaxed);
    page.counter("urd_archive_refused_removals_total", help, refused);
    let help = "Newest revision that can be restored from the archive.";
    page.gauge("urd_archive_revision", help, status.revision.load(Relaxed));
    let help = "Age of the newest moment that can be restored from the archive, in seconds.";
    page.gauge("urd_archive_age_seconds", help, status.age().as_secs_f64());
    // `status.time` is in milliseconds.
    let seconds = status.time.load(Relaxed) as f64 / 1000.0;
    let help = "Unix time of the newest entry that can be restored, in seconds.";
    page.gauge("urd_archive_newest_entry_time_seconds", help, seconds);
}
