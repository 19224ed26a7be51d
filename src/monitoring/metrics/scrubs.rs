//! Metrics of scrubs and repairs.

use urd_api::scrubs::Scrubs;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, scrubs: &Scrubs) {
    let state = scrubs.get();
    #[rustfmt::skip] // Keeps the form of a table.
    page.gauges(&[
        ("urd_damaged", "Whether this member knows of damage in its files that is not repaired yet.",
            &u8::from(state.damage.is_some())),
        ("urd_scrub_last_time_seconds",
            "Unix time of the last scrub that found no damage, in seconds; 0 before the first \
             one.",
            &state.scrubbed),
        ("urd_repair_last_time_seconds",
            "Unix time of the last repair of this member's files, in seconds; 0 if there was none.",
            &state.repaired.as_secs()),
    ]);
}
