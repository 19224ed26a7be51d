//! What a diagnosis is made from.

use std::time::Duration;

use urd_base::ids::{MemberId, Revision};
use urd_member::serving::ServingState;
use urd_proto::etcdserverpb::{AlarmMember, Member};

use crate::member_report::{HealthReport, LinkReport, MemberReport, Reported, member_name};
use urd_api::v3::diagnostics::SpaceUse;

pub(super) const DAY_SECONDS: i64 = 86_400;
/// With a fixed name, the command would overwrite the last good backup.
pub(super) const SAVE_SNAPSHOT: &str = "urdctl snapshot save backup-$(date +%Y%m%dT%H%M%S).db";

/// The state of the member that was asked, and the reports that it has collected.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) own: MemberId,
    pub(super) has_leader: bool,
    pub(super) serving: ServingState,
    pub(super) voters: usize,
    /// Including this member.
    pub(super) connected_voters: usize,
    pub(super) conflicts: Vec<(MemberId, String)>,
    pub(super) alarms: Vec<AlarmMember>,
    /// Why this member refuses requests although it has started.
    pub(super) refusal: Option<&'static str>,
    pub(super) is_disk_full: bool,
    pub(super) is_damaged: bool,
    /// The cluster follows a source, to which it forwards compactions and alarms.
    pub(super) is_migrating: bool,
    /// The probes and the console's banner show all of the above. This is empty for a guest.
    pub(super) details: Details,
}

#[derive(Default)]
pub(super) struct Details {
    pub(super) members: Vec<Member>,
    pub(super) reports: Vec<Reported>,
    /// By this member, after the reports have arrived.
    pub(super) applied: u64,
    pub(super) refuses_growth: bool,
    /// A live migration is finished, but not released.
    pub(super) holds_leases: bool,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) start_of_newest_tenth: Revision,
    pub(super) live_keys: u64,
    pub(super) old_versions: u64,
    /// `None` if it was not measured.
    pub(super) space: Option<SpaceUse>,
    /// The members whose JWTs this one refuses.
    pub(super) foreign_signers: Vec<MemberId>,
}

impl Facts {
    pub(super) fn name(&self, id: MemberId) -> String {
        let member = self.details.members.iter().find(|it| it.id == id.0);
        match member {
            Some(member) => member_name(member),
            None if self.details.members.is_empty() => format!("member {id}"),
            None => format!("ID {id} (not in the member list)"),
        }
    }

    pub(super) fn names(&self, ids: impl IntoIterator<Item = MemberId>) -> String {
        let mut names: Vec<_> = ids.into_iter().map(|id| self.name(id)).collect();
        names.sort();
        names.dedup();
        names.join(", ")
    }

    pub(super) fn is_voter(&self, id: MemberId) -> bool {
        self.details.members.iter().any(|it| it.id == id.0 && !it.is_learner)
    }

    pub(super) fn restart_advice(&self) -> &'static str {
        if self.voters < 3 {
            "Restart each member that you have changed. With fewer than three voters, that causes downtime"
        } else {
            "Restart the members that you have changed, one at a time, waiting until each is ready"
        }
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = (MemberId, &MemberReport)> + Clone {
        self.details.reports.iter().filter_map(|it| Some((it.member, it.report.as_ref().ok()?)))
    }

    pub(super) fn report(&self, id: MemberId) -> Option<&MemberReport> {
        self.reports().find_map(|(member, report)| (member == id).then_some(report))
    }

    pub(super) fn health(&self) -> impl Iterator<Item = (MemberId, &HealthReport)> + Clone {
        self.reports().filter_map(|(id, report)| Some((id, report.health.as_ref()?)))
    }

    /// The link of each reporting member with `peer`.
    pub(super) fn links_to(&self, peer: MemberId) -> impl Iterator<Item = (MemberId, &LinkReport)> {
        self.health().filter_map(move |(id, it)| {
            Some((id, it.links.iter().find(|link| link.peer == peer.0)?))
        })
    }

    /// Which member refuses which, and why.
    pub(super) fn all_conflicts(&self) -> impl Iterator<Item = (MemberId, MemberId, &str)> {
        let own = self.conflicts.iter().map(|(peer, text)| (self.own, *peer, &text[..]));
        let others = self.health().filter(|(id, _)| *id != self.own);
        own.chain(others.flat_map(|(id, it)| {
            it.conflicts.iter().map(move |(peer, text)| (id, MemberId(*peer), &text[..]))
        }))
    }
}

/// The time from `unix_seconds` to the report, by its member's clock.
pub(super) fn seconds_since(report: &MemberReport, unix_seconds: i64) -> i64 {
    (report.time / 1_000_000_000).saturating_sub(unix_seconds)
}

pub(super) fn uptime_seconds(report: &MemberReport) -> i64 {
    seconds_since(report, report.started / 1_000_000_000)
}

pub(super) fn in_words(time: Duration) -> String {
    match time.as_secs() {
        0..120 => format!("{:.1} seconds", time.as_secs_f64()),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / DAY_SECONDS as u64),
    }
}
