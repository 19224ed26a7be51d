//! Metrics of the v2 API.

use std::sync::atomic::Ordering::Relaxed;

use urd_api::v2::V2Tally;
use urd_member::published::Published;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, tally: &V2Tally, published: &Published) {
    let counts = published.view.v2_statistics();
    let found = tally.gets.load(Relaxed);
    let not_found = tally.gets_failed.load(Relaxed);
    page.begin_metric(
        "etcd_debugging_store_reads_total",
        "Reads of v2 keys, failed ones included.",
        "counter",
    );
    page.series(&[("action", &"get")], found + not_found);
    page.begin_metric(
        "etcd_debugging_store_reads_failed_total",
        "Reads of v2 keys that do not exist.",
        "counter",
    );
    page.series(&[("action", &"get")], not_found);
    let writes = [
        ("set", counts.sets),
        ("create", counts.creates),
        ("update", counts.updates),
        ("delete", counts.deletes),
        ("compareAndSwap", counts.swaps),
        ("compareAndDelete", counts.compared_deletes),
    ];
    page.begin_metric(
        "etcd_debugging_store_writes_total",
        "Writes to v2 keys, including failed ones.",
        "counter",
    );
    for (action, outcomes) in &writes {
        page.series(&[("action", action)], outcomes.success + outcomes.fail);
    }
    page.begin_metric(
        "etcd_debugging_store_writes_failed_total",
        "Failed writes to v2 keys.",
        "counter",
    );
    for (action, outcomes) in &writes {
        page.series(&[("action", action)], outcomes.fail);
    }
    let name = "etcd_debugging_store_expires_total";
    page.counter(name, "Expired v2 keys.", counts.expired);
    let name = "etcd_debugging_store_watch_requests_total";
    page.counter(name, "Watch requests for v2 keys.", tally.waits.load(Relaxed));
    let waiting = tally.waiters.load(Relaxed);
    page.gauge("etcd_debugging_store_watchers", "Active watch requests for v2 keys.", waiting);
}
