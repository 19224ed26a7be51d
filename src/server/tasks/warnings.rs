//! Repeats warnings for as long as their causes last. They begin with etcd's words, which log
//! alerts match.

use std::mem::replace;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use urd_insight::member_report::{CLOCK_OFFSET_MAX, Reported};
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::MemberShared;

use crate::tasks::member_reports;

const INTERVAL: Duration = Duration::from_secs(30);

pub async fn run(shared: Arc<MemberShared>, transport: Rc<PeerTransport>) {
    let server = &shared.metrics.server;
    let mut counters = [
        (
            &server.heartbeats_late,
            0,
            "leader failed to send out heartbeat on time; it is overloaded or was paused",
        ),
        (
            &server.read_indexes_repeated,
            0,
            "waiting for ReadIndex response took too long, retrying",
        ),
    ];
    loop {
        runtime::sleep(INTERVAL).await;
        for (counter, logged, text) in &mut counters {
            let total = counter.load(Relaxed);
            if let count @ 1.. = total - replace(logged, total) {
                tracing::warn!(count, "{text}");
            }
        }
        for Reported { member, report, clock_offset } in
            member_reports::refresh(&shared, &transport).await.iter()
        {
            if let Err(error) = report
                && transport.connection(*member).is_none()
            {
                tracing::warn!("remote-peer-id" = %member, error = error.text, "prober detected unhealthy status; run `urdctl doctor`");
            }
            let drift = Duration::from_nanos(clock_offset.unsigned_abs());
            if drift > CLOCK_OFFSET_MAX {
                tracing::warn!("remote-peer-id" = %member, "clock-drift" = ?drift, "prober found high clock drift");
            }
        }
    }
}
