//! Takes the [samples](LoadSample) of the load while the console is enabled.
//!
//! Each sample reads counters, and asks each other member for its report.

use std::rc::Rc;
use std::sync::Arc;

use urd_base::ids::MemberId;
use urd_insight::member_report::{MemberReport, Reported};
use urd_insight::samples::{INTERVAL, LoadSample};
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_system::clock::unix_nanoseconds;

use crate::tasks::member_reports;

pub async fn run(shared: Arc<MemberShared>, transport: Rc<PeerTransport>) {
    let own_id = shared.identity.member;
    let mut previous_reports =
        Arc::new(vec![Reported::own(own_id, member_reports::own_report(&shared))]);
    // The latency histograms of the stages that a write goes through.
    let mut previous_stages = shared.metrics.stage_counts();
    loop {
        runtime::sleep(INTERVAL).await;
        let now_nanoseconds = unix_nanoseconds();
        let current_stages = shared.metrics.stage_counts();
        let current_reports = member_reports::refresh(&shared, &transport).await;
        let calls_per_second =
            |member| rate(member, &previous_reports, &current_reports, |report| report.calls);
        shared.console.samples.push(LoadSample {
            time: now_nanoseconds / 1_000_000,
            own_calls: calls_per_second(own_id).unwrap_or_default(),
            calls: current_reports
                .iter()
                .filter_map(|reported| calls_per_second(reported.member))
                .sum(),
            writes: rate(own_id, &previous_reports, &current_reports, |it| it.writes_applied)
                .unwrap_or_default(),
            stages: current_stages.percentiles_since(&previous_stages),
        });
        previous_reports = current_reports;
        previous_stages = current_stages;
    }
}

/// The increase per second of `counter` between `member`'s reports in `before` and `after`, by that
/// member's clock. `None` if a report is missing, or if the member restarted between them.
fn rate(
    member: MemberId,
    before: &[Reported],
    after: &[Reported],
    counter: fn(&MemberReport) -> u64,
) -> Option<f32> {
    let before = report_of(member, before)?;
    let after = report_of(member, after)?;
    if before.started != after.started {
        return None;
    }
    let nanoseconds = after.time.checked_sub(before.time).filter(|passed| *passed > 0)?;
    let growth = counter(after).checked_sub(counter(before))?;
    Some(growth as f32 * 1e9 / nanoseconds as f32)
}

fn report_of(member: MemberId, reports: &[Reported]) -> Option<&MemberReport> {
    reports.iter().find(|reported| reported.member == member)?.report.as_ref().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_reports_of_one_process() {
        let member = MemberId(1);
        let reports = |started, seconds: i64, calls| {
            let time = seconds * 1_000_000_000;
            let report = MemberReport { started, time, calls, ..MemberReport::default() };
            [Reported::own(member, report)]
        };
        let since = |after: &[Reported]| rate(member, &reports(1, 10, 100), after, |it| it.calls);
        assert_eq!(since(&reports(1, 20, 600)).map(|rate| rate.round() as u32), Some(50));
        assert_eq!(since(&reports(2, 20, 600)), None);
        assert_eq!(since(&reports(1, 10, 600)), None);
        assert_eq!(since(&[]), None);
    }
}
