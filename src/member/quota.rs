//! `--quota-backend-bytes`: warns before the quota is used up, and disarms the NOSPACE alarm once
//! there is free space (`--auto-disarm`).
//!
//! `api::quota` raises the alarm for the member whose data exceed its quota. Only that member knows
//! its quota and its size, so it disarms the alarm itself. If it was removed or is not connected,
//! the leader disarms the alarm as soon as it has space itself. If the absent member is still full
//! when it returns, its next put raises the alarm again.
//!
//! The alarm is disarmed a margin below the quota: at least as much as the largest request needs.
//! So the request that raised the alarm does not raise it again. The entry is a client's request to
//! disarm.
//!
//! An alarm that a member finds at its start, although it has space, stays for a minute: scripts
//! that restart a member look at its alarms then.

use std::time::{Duration, Instant};

use urd_base::coverage::RarePath;
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use urd_store::command::{BatchBuilder, Command};
use urd_wal::disk::Disk;

use crate::settings::{MemberSettings, Quota};
use crate::waiters::MemberDriver;
use crate::world::{Measurement, World};

/// Percentage of the quota at which the member warns. It warns again only after the use has fallen
/// below `WARNING_END_PERCENT`.
const WARNING_PERCENT: u64 = 80;
const WARNING_END_PERCENT: u64 = 75;
/// The NOSPACE alarm is disarmed only when more than `1 / MARGIN_DIVISOR` of the quota is free.
const MARGIN_DIVISOR: u64 = 20;
/// Pause after a request to disarm the NOSPACE alarm, before the next one.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Least time for which a member keeps a NOSPACE alarm that it finds at startup despite free space,
/// so that scripts can see it.
const STARTUP_ALARM_DURATION: Duration = Duration::from_secs(60);

/// A change of the warning that the quota is nearly used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuotaWarning {
    Begins,
    Ends,
}

impl Quota {
    /// `None` if there is no limit.
    fn bytes(self) -> Option<u64> {
        u64::try_from(self.bytes).ok().filter(|bytes| *bytes > 0)
    }

    /// The fraction of the quota by which `in_use` exceeds it, if it does.
    pub(super) fn excess(self, in_use: u64) -> Option<f64> {
        let bytes = self.bytes()?;
        Some(in_use.checked_sub(bytes)? as f64 / bytes as f64)
    }

    /// Whether `in_use` is far enough below the quota that the alarm would not soon be raised
    /// again.
    fn has_space(self, in_use: u64) -> bool {
        let Some(bytes) = self.bytes() else { return true };
        in_use + self.request_cost.max(bytes / MARGIN_DIVISOR) < bytes
    }
}

#[derive(Debug, Default)]
pub(super) struct QuotaWatch {
    is_nearly_used: bool,
    first_check_at: Option<Instant>,
    /// Whether the store was too full to disarm the NOSPACE alarm at any check since this member
    /// started.
    was_full: bool,
    is_disarming: bool,
    next_disarm_at: Option<Instant>,
}

impl QuotaWatch {
    pub(super) fn is_nearly_used(&self) -> bool {
        self.is_nearly_used
    }

    /// Records that this member's proposal to disarm the NOSPACE alarm has ended, whether it was
    /// applied or not.
    pub(super) fn end_disarm_attempt(&mut self, now: Instant) {
        debug_assert!(self.is_disarming, "invariant: a request to disarm has one outcome");
        self.is_disarming = false;
        self.next_disarm_at = Some(now + RETRY_DELAY);
    }

    /// The warning ends at a lower level than it begins, so that it does not flap.
    fn update_usage(&mut self, quota: Quota, bytes_in_use: u64) -> Option<QuotaWarning> {
        let percentage = if self.is_nearly_used { WARNING_END_PERCENT } else { WARNING_PERCENT };
        let is_nearly_used =
            quota.bytes().is_some_and(|quota_bytes| bytes_in_use >= quota_bytes / 100 * percentage);
        if is_nearly_used == self.is_nearly_used {
            return None;
        }
        self.is_nearly_used = is_nearly_used;
        Some(if is_nearly_used { QuotaWarning::Begins } else { QuotaWarning::Ends })
    }

    fn may_disarm(&mut self, now: Instant) -> bool {
        let first_check_at = *self.first_check_at.get_or_insert(now);
        let is_due = self.was_full || now.duration_since(first_check_at) >= STARTUP_ALARM_DURATION;
        is_due && !self.is_disarming && self.next_disarm_at.is_none_or(|at| now >= at)
    }

    /// Warns if the quota is nearly used up. Once there is free space, returns a batch to propose
    /// that disarms the NOSPACE alarm.
    pub(super) fn check(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) -> Option<BatchBuilder> {
        let quota = settings.quota;
        let in_use = driver.statistics().bytes_in_use;
        if let Some(warning) = self.update_usage(quota, in_use) {
            world.measure(Measurement::QuotaNearlyUsed(self.is_nearly_used));
            if warning == QuotaWarning::Begins {
                tracing::warn!(
                    quota = quota.bytes,
                    in_use,
                    "{WARNING_PERCENT} % of the space quota is used: delete keys and compact, or raise --quota-backend-bytes"
                );
            }
        }
        if !quota.has_space(in_use) {
            self.was_full = true;
            return None;
        }
        if !quota.disarms || !self.may_disarm(now) {
            return None;
        }
        let alarms = driver.published().alarms(AlarmType::Nospace);
        let alarm_members = alarms.into_iter().map(|alarm| MemberId(alarm.member_id));
        let to_disarm: Vec<MemberId> = alarm_members
            .filter(|member| should_disarm_alarm_of(world, settings, driver, *member))
            .collect();
        if to_disarm.is_empty() || !driver.node().can_propose() {
            return None;
        }
        let mut batch = BatchBuilder::default();
        for member in to_disarm {
            tracing::info!(%member, quota = quota.bytes, in_use, "there is space again: disarming the NOSPACE alarm");
            batch.append_command(&Command::Alarm(AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: member.0,
                alarm: AlarmType::Nospace.into(),
            }));
        }
        RarePath::AutoDisarm.mark_test_coverage();
        self.is_disarming = true;
        Some(batch)
    }
}

/// Whether this member should disarm the NOSPACE alarm of `member`. Each member disarms its own,
/// and the leader also does it for removed or disconnected members. An alarm with an id that no
/// member ever had was raised by a client, and stays.
fn should_disarm_alarm_of(
    world: &impl World,
    settings: &MemberSettings,
    driver: &MemberDriver<impl Disk>,
    member: MemberId,
) -> bool {
    if member == settings.member {
        return true;
    }
    let view = driver.published();
    let is_unconnected =
        || view.members().get(member).is_some() && world.connection(member).is_none();
    driver.node().leads() && (view.members().is_removed(member) || is_unconnected())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(bytes: i64) -> Quota {
        Quota { bytes, request_cost: 100, disarms: true }
    }

    #[test]
    fn there_is_space_again_a_margin_below_the_quota() {
        assert!(quota(1000).has_space(899) && !quota(1000).has_space(900), "a request");
        assert!(quota(10_000).has_space(9_499) && !quota(10_000).has_space(9_500), "a twentieth");
        assert!(!quota(100).has_space(0), "a request never fits");
        assert!(quota(0).has_space(1 << 40) && quota(-1).has_space(1 << 40), "no quota");
    }

    #[test]
    fn the_warning_comes_once() {
        let mut watch = QuotaWatch::default();
        let mut update_usage = |in_use| watch.update_usage(quota(1000), in_use);
        assert_eq!(update_usage(799), None);
        assert_eq!(update_usage(800), Some(QuotaWarning::Begins));
        assert_eq!([update_usage(900), update_usage(790), update_usage(800)], [None; 3]);
        assert_eq!(update_usage(749), Some(QuotaWarning::Ends));
        assert_eq!(update_usage(801), Some(QuotaWarning::Begins));
        assert_eq!(QuotaWatch::default().update_usage(quota(-1), 1 << 40), None);
    }

    #[test]
    fn one_request_to_disarm_is_under_way_at_a_time() {
        let mut watch = QuotaWatch::default();
        let now = Instant::now();
        assert!(!watch.may_disarm(now), "an alarm from before the start stays for a while");
        assert!(watch.may_disarm(now + STARTUP_ALARM_DURATION));
        watch.was_full = true;
        assert!(watch.may_disarm(now));
        watch.is_disarming = true;
        assert!(!watch.may_disarm(now + RETRY_DELAY));
        watch.end_disarm_attempt(now);
        assert!(!watch.may_disarm(now) && watch.may_disarm(now + RETRY_DELAY));
    }
}
