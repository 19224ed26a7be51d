//! Metrics of the data's history.

use urd_api::conflicts::Conflicts;
use urd_member::published::Published;

use super::page::MetricsPage;

pub(super) fn show(page: &mut MetricsPage, conflicts: &Conflicts, published: &Published) {
    let help = "Number of members that this one refuses, because they have another history or another disk.";
    page.gauge("urd_history_conflicts", help, conflicts.get().len());
    if let Some(history) = published.view.members().history() {
        let name = "urd_history";
        page.head(name, "The origin and the timeline of this member's data.", "gauge");
        page.series(name, &[("origin", &history.origin), ("timeline", &history.timeline)], 1);
    }
}
