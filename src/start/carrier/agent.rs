//! Does the I/O for a carrier's [`Decider`]: publishes the member's report, and observes the cluster.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use tonic::{Code, Status};
use urd_base::error::Rejected;
use urd_base::ids::{MemberId, Term};
use urd_base::throttle::Throttle;
use urd_client::CALL_TIMEOUT;
use urd_config::Config;
use urd_store::members::has_run;

use super::decision::{Advice, Decider, Initiative, Observation, ObservedMember, needs_survey};
use super::peers;
use super::session::{CarrierSession, ClusterKeys, LocalReport, client_endpoints};
use crate::in_place::last_switch::LastSwitch;
use crate::member_list::peer_urls;

/// The pause between two rounds, and the one while the member waits for the others to be prepared.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_PREPARED: Duration = Duration::from_millis(20);
/// The call timeout while prepared. It expires if the others have already switched.
const TIMEOUT_WHILE_PREPARED: Duration = Duration::from_secs(1);
/// The time from the decision to the switch, in which the other members reach the same decision.
pub(super) const SWITCH_DELAY: Duration = Duration::from_millis(200);
/// Failures are logged once they have lasted this long, and then at an interval. A start or an
/// election causes shorter ones.
const WARNING_DELAY: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A client of the member's own cluster. It connects on its first poll.
pub(super) struct Agent {
    config: Config,
    decider: Decider,
    started_at: Instant,
    fork_warnings: Throttle,
    session: Option<CarrierSession>,
    /// The member that has answered the last read, with its term.
    last_responder_and_term: Option<(MemberId, Term)>,
    /// A leader of this term or a later one has committed an entry: see `with_urd::revert`.
    pub(super) committed_term: Term,
    /// Limits the warnings about failed calls. `None` while calls succeed.
    warning_throttle: Option<Throttle>,
}

impl Agent {
    pub(super) fn new(config: &Config, initiative: Option<Initiative>) -> Self {
        Self {
            config: config.clone(),
            decider: Decider::new(RandomState::new().hash_one(()), initiative),
            started_at: Instant::now(),
            fork_warnings: Throttle::starting_at(Instant::now(), WARNING_INTERVAL),
            session: None,
            last_responder_and_term: None,
            committed_term: Term(0),
            warning_throttle: None,
        }
    }

    /// Publishes this member's report, and returns its next step. May also give an order.
    pub(super) fn poll_cluster(&mut self, mut local: LocalReport) -> Advice {
        local.report.ticket = self.decider.ticket();
        let last_switch = LastSwitch::read(&self.config.data_dir, local.report.runs);
        local.report.switch_term = last_switch.term;
        let timeout = if local.report.is_prepared { TIMEOUT_WHILE_PREPARED } else { CALL_TIMEOUT };
        let keys = self
            .read_and_publish(&local, timeout)
            .inspect_err(|status| {
                self.warn_of_failure(status);
                // A new session reads the certificates and the password again.
                self.session = None;
            })
            .ok();
        let seen = Observation {
            own: &local.report,
            orders: &local.orders,
            members: &self.observe_members(&local, keys.as_ref()),
            is_cluster_up: keys.is_some(),
            // A restore drops the client URLs, and publishing them takes a quorum.
            is_unused_restore: !local.members.iter().any(has_run),
            applied_term: local.applied_term,
            has_later_order: keys
                .is_some_and(|it| it.other_ordered_at > Some(last_switch.revision)),
        };
        let advice = self.decider.decide(&seen, self.started_at.elapsed());
        if advice == Advice::StayApart && self.fork_warnings.admit() {
            tracing::error!(
                "most members run {}, and nothing shows that they have this member's writes, so \
                 it does not follow them. If they were restored from older copies, stop this \
                 member and keep its data. Otherwise stop it and switch it by hand: see \
                 docs/migrating/other-ways.md",
                local.report.runs.other()
            );
        }
        if let Some((order, session)) = self.decider.take_order_to_give().zip(self.session.as_ref())
        {
            tracing::info!("ordering the switch to {}", order.program);
            if let Err(status) = session.give_order(&local, &order) {
                tracing::warn!(
                    "cannot order the other members to switch to {}: {}. Unless they do so by themselves, give the order as \
                     root, with `urdctl takeover` or `urdctl takeover revert`",
                    order.program,
                    status.message()
                );
            }
        }
        advice
    }

    fn observe_members(
        &self,
        local: &LocalReport,
        keys: Option<&ClusterKeys>,
    ) -> Vec<ObservedMember> {
        let observed = local.members.iter().enumerate().map(|(position, member)| ObservedMember {
            is_voter: !member.is_learner,
            report: keys.and_then(|it| it.reports[position].clone()),
            responds_as: None,
        });
        let mut observed: Vec<_> = observed.collect();
        // A silent peer takes seconds, which would prolong the downtime of a confirmed switch.
        if needs_survey(local.report.runs, &observed) && !self.decider.is_confirmed() {
            for (observed, member) in observed.iter_mut().zip(&local.members) {
                let is_own = member.id == local.identity.member.0;
                let ask = if is_own { peers::ask_own_program } else { peers::ask_program };
                observed.responds_as = ask(&self.config, peer_urls(member)).ok();
            }
        }
        observed
    }

    /// Also raises `committed_term`.
    fn read_and_publish(
        &mut self,
        local: &LocalReport,
        timeout: Duration,
    ) -> Result<ClusterKeys, Status> {
        let endpoints = client_endpoints(&self.config, local);
        // Reconnect if the members' client URLs have changed.
        self.session.take_if(|session| session.endpoints != endpoints);
        let session = match &mut self.session {
            Some(session) => session,
            empty => empty.insert(CarrierSession::start(&self.config, local, endpoints)?),
        };
        // Return the keys even if the cluster refuses the report, as it does under an alarm.
        let cluster_keys = session.read_cluster_keys(local, timeout)?;
        let publish_result = session.publish_report(local, &cluster_keys, timeout);
        // If the same member has answered the previous read, it had `previous_term` before this
        // read began. So a leader with at least that term has confirmed this read, which it does
        // only after it has committed an entry.
        if let Some((previous_responder, previous_term)) =
            self.last_responder_and_term.replace((cluster_keys.responder, cluster_keys.term))
            && previous_responder == cluster_keys.responder
        {
            self.committed_term = self.committed_term.max(previous_term);
        }
        match publish_result {
            Ok(()) => self.warning_throttle = None,
            Err(status) => self.warn_of_failure(&status),
        }
        Ok(cluster_keys)
    }

    /// Suggests a remedy if the login is the cause.
    fn warn_of_failure(&mut self, status: &Status) {
        if !self.warning_throttle.get_or_insert_with(delayed_warnings).admit() {
            return;
        }
        let rejected = Rejected::from_text(status.message());
        let remedy = match status.code() {
            _ if matches!(rejected, Some(Rejected::AuthFailed | Rejected::NoPasswordUser)) => {
                "; check --takeover-user and its password"
            }
            Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => {
                "; set --takeover-user to a user who may read and write the prefix urd-takeover/"
            }
            _ => "",
        };
        tracing::warn!("cannot report to `urdctl takeover`: {}{remedy}", status.message());
    }
}

pub(super) fn delayed_warnings() -> Throttle {
    Throttle::starting_at(Instant::now() + WARNING_DELAY, WARNING_INTERVAL)
}

/// Short while preparing, so that all members switch at nearly the same time.
pub(super) fn pause_after(advice: Advice) -> Duration {
    if advice == Advice::Prepare { INTERVAL_WHILE_PREPARED } else { INTERVAL }
}
