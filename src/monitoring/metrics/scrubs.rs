//! Metrics of scrubs and repairs.

use urd_api::scrubs::Scrubs;

use super::page::MetricsPage;

/// Renders the results of scrubs, which read all files of this member to find damage, and of the repairs of such damage.
pub(super) fn render(page: &mut MetricsPage, scrubs: &Scrubs) {
    let state = scrubs.get();
    let help = "Whether this member knows of damage in its files that is not repaired yet.";
    page.gauge("urd_damaged", help, u8::from(state.damage.is_some()));
    let help =
        "Unix time of the last scrub that has found no damage, in seconds; 0 before the first one.";
    page.gauge("urd_scrub_last_time_seconds", help, state.scrubbed);
    let help =
        "Unix time of the last repair of this member's files, in seconds; 0 if there was none.";
    page.gauge("urd_repair_last_time_seconds", help, state.repaired.as_secs());
}
