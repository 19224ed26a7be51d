//! Metrics of the data's history.

use urd_api::conflicts::Conflicts;
use urd_member::published::Published;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, conflicts: &Conflicts, published: &Published) {
    let help = "Number of members that this one refuses, because they have a different history or data \
         directory.";
    page.gauge("urd_history_conflicts", help, conflicts.get().len());
    let help = "Whether this member serves clients, or why it does not.";
    page.info("urd_serving_state", help, &[("state", &published.serving.name())]);
    if let Some(history) = published.view.members().history() {
        let help = "The origin and the timeline of this member's data.";
        page.info(
            "urd_history",
            help,
            &[("origin", &history.origin), ("timeline", &history.timeline)],
        );
    }
}
