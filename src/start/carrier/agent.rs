//! Decides from the cluster's order and the members' reports when this member switches.
//!
//! The *order* is the key that names the program, etcd or Urd, that all members should run. A
//! member is *ready* when its checks have passed, and *prepared* when it has also read the order
//! and is only waiting for the others. An order is *confirmed* when a majority of the voters is
//! prepared or has already switched.

use std::time::{Duration, Instant};

use tonic::{Code, Status};
use urd_base::ids::{MemberId, Term};
use urd_base::takeover::{MemberProgram, TakeoverReport};
use urd_base::throttle::Throttle;
use urd_client::CALL_TIMEOUT;
use urd_config::Config;

use super::peers;
use super::session::{CarrierSession, ClusterKeys, LocalReport, client_endpoints};

/// The pause between two rounds, and the one while the member waits for the others to be prepared.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_PREPARED: Duration = Duration::from_millis(20);
/// The call timeout while prepared. It expires if the others have already switched.
const TIMEOUT_WHILE_PREPARED: Duration = Duration::from_secs(1);
/// A prepared member waits this long for the others. A member that has just died keeps its report
/// for about as long.
const PREPARATION_WAIT_MAX: Duration = Duration::from_secs(10);
/// Time within which the members that run have reported on an order.
const REPORTS_WAIT_MAX: Duration = Duration::from_secs(5);
/// An order that no majority confirms within this time is withdrawn, so that it cannot switch the
/// cluster much later.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The time from the decision to the switch, in which the other members reach the same decision.
pub(super) const SWITCH_DELAY: Duration = Duration::from_millis(200);
/// Failures are logged once they have lasted this long, and then at an interval. A start or an
/// election causes shorter ones.
const WARNING_DELAY: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The next step of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    Stay,
    /// The cluster does not respond.
    Unknown,
    /// Do all that shortens the switch, and then set [`TakeoverReport::is_prepared`].
    Prepare,
    Switch {
        /// A leader of this term or a later one has committed an entry. Only the switch back to
        /// etcd needs this: see `with_urd::revert`.
        committed_term: Term,
    },
}

/// A client of the member's own cluster. It connects on its first poll.
pub(super) struct Agent {
    config: Config,
    session: Option<CarrierSession>,
    /// The member that has answered the last read, with its term.
    last_responder_and_term: Option<(MemberId, Term)>,
    /// A lower bound on the term of the cluster's newest committed entry.
    committed_term: Term,
    /// Since when a majority, and this member, have been prepared for an order that still holds.
    majority_prepared_since: Option<Instant>,
    /// Since when the cluster has had an order that no majority has confirmed.
    order_unconfirmed_since: Option<Instant>,
    /// Since when all members have been ready, without any order.
    all_checks_passed_since: Option<Instant>,
    /// Limits the warnings about failed calls. `None` while calls succeed.
    warning_throttle: Option<Throttle>,
}

impl Agent {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            session: None,
            last_responder_and_term: None,
            committed_term: Term(0),
            majority_prepared_since: None,
            order_unconfirmed_since: None,
            all_checks_passed_since: None,
            warning_throttle: None,
        }
    }

    /// Publishes this member's report, reads the order, and returns the next step. May also give or
    /// withdraw an order.
    pub(super) fn poll_cluster(&mut self, local: &LocalReport) -> Advice {
        let timeout = if local.report.is_prepared { TIMEOUT_WHILE_PREPARED } else { CALL_TIMEOUT };
        match self.read_and_publish(local, timeout) {
            Ok(cluster_keys) => self.decide(local, &cluster_keys),
            // A majority was prepared, so the cluster has probably stopped responding because the
            // others have switched.
            Err(_) if self.majority_prepared_since.is_some() => {
                Advice::Switch { committed_term: self.committed_term }
            }
            Err(status) => {
                self.warn_of_failure(&status);
                // A new session reads the certificates and the password again.
                self.session = None;
                // The delays after which this member gives or withdraws an order count only while
                // the cluster responds.
                self.all_checks_passed_since = None;
                self.order_unconfirmed_since = None;
                Advice::Unknown
            }
        }
    }

    /// Also raises `committed_term`.
    fn read_and_publish(
        &mut self,
        local: &LocalReport,
        timeout: Duration,
    ) -> Result<ClusterKeys, Status> {
        let endpoints = client_endpoints(local);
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

    /// The member switches when it is prepared, the order is confirmed, and either no other ready
    /// member is still preparing or `PREPARATION_WAIT_MAX` has passed.
    fn decide(&mut self, local: &LocalReport, cluster_keys: &ClusterKeys) -> Advice {
        let own_program = local.report.runs;
        let order = cluster_keys.order.filter(|order| order.program != own_program);
        let is_confirmed =
            order.is_some_and(|order| self.is_confirmed(local, cluster_keys, order.program));
        let is_unconfirmed = order.is_some() && !is_confirmed;
        self.give_or_withdraw_order(local, cluster_keys, is_unconfirmed);

        // An order up to `reverted_revision` is older than this member's last revert to etcd, and
        // must not undo it.
        let obeys = order.is_some_and(|it| it.revision > local.reverted_revision)
            && local.report.is_ready();
        let may_switch = obeys && local.report.is_prepared && is_confirmed;
        let is_wait_over =
            has_held_for(&mut self.majority_prepared_since, may_switch, PREPARATION_WAIT_MAX);
        let is_still_preparing =
            |it: &TakeoverReport| it.runs == own_program && it.is_ready() && !it.is_prepared;
        if may_switch
            && (is_wait_over || !cluster_keys.reports.iter().flatten().any(is_still_preparing))
        {
            return Advice::Switch { committed_term: self.committed_term };
        }
        if obeys { Advice::Prepare } else { Advice::Stay }
    }

    /// There is no coordinator, so any member withdraws an order that stays unconfirmed, and orders
    /// Urd when `--takeover-after` is due.
    fn give_or_withdraw_order(
        &mut self,
        local: &LocalReport,
        cluster_keys: &ClusterKeys,
        is_unconfirmed: bool,
    ) {
        if has_held_for(&mut self.order_unconfirmed_since, is_unconfirmed, CONFIRMATION_WAIT_MAX) {
            tracing::warn!("no majority has confirmed the order to switch: withdrawing it");
            // An order for the program that runs already cancels the former one.
            self.give_order(local, cluster_keys, local.report.runs);
        }
        if self.is_first_order_due(local, cluster_keys) {
            tracing::info!("all members have been ready for --takeover-after: ordering the switch");
            self.give_order(local, cluster_keys, MemberProgram::Urd);
        }
    }

    /// If the reports confirm nothing for `REPORTS_WAIT_MAX`, falls back to asking at each voter's
    /// peer URL.
    fn is_confirmed(
        &self,
        local: &LocalReport,
        cluster_keys: &ClusterKeys,
        wanted: MemberProgram,
    ) -> bool {
        if is_confirmed_by_reports(local, cluster_keys, wanted) {
            return true;
        }
        // Only members with an etcd binary publish reports, and those that have switched long ago
        // may have none any more.
        self.order_unconfirmed_since.is_some_and(|since| since.elapsed() >= REPORTS_WAIT_MAX)
            && peers::is_run_by_majority(&self.config, &local.members, wanted)
    }

    /// Whether `--takeover-after` is due. It applies only to the first switch, and never after a
    /// revert.
    fn is_first_order_due(&mut self, local: &LocalReport, cluster_keys: &ClusterKeys) -> bool {
        let Some(delay) = self.config.takeover.after else { return false };
        let has_never_switched = cluster_keys.order.is_none()
            && local.report.runs == MemberProgram::Etcd
            && local.reverted_revision.0 == 0;
        let is_ready =
            |it: &Option<TakeoverReport>| it.as_ref().is_some_and(TakeoverReport::is_ready);
        has_held_for(
            &mut self.all_checks_passed_since,
            has_never_switched && cluster_keys.reports.iter().all(is_ready),
            delay,
        )
    }

    /// A failure is only logged.
    fn give_order(&self, local: &LocalReport, cluster_keys: &ClusterKeys, program: MemberProgram) {
        let session = self.session.as_ref().expect("invariant: a session has read the keys");
        if let Err(status) = session.put_order(local, cluster_keys, program) {
            tracing::warn!("cannot give the order: {}", status.message());
        }
    }

    /// Suggests a remedy if the login is the cause.
    fn warn_of_failure(&mut self, status: &Status) {
        let delayed_throttle =
            || Throttle::starting_at(Instant::now() + WARNING_DELAY, WARNING_INTERVAL);
        if !self.warning_throttle.get_or_insert_with(delayed_throttle).admit() {
            return;
        }
        let remedy = match status.code() {
            _ if status.message().contains("authentication failed") => {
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

/// Whether a condition has held for `duration`. `since` keeps the moment from which it has.
fn has_held_for(since: &mut Option<Instant>, holds: bool, duration: Duration) -> bool {
    if !holds {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= duration
}

fn is_confirmed_by_reports(
    local: &LocalReport,
    cluster_keys: &ClusterKeys,
    wanted: MemberProgram,
) -> bool {
    let confirms = |report: &TakeoverReport| report.runs == wanted || report.is_prepared;
    let voters =
        || local.members.iter().zip(&cluster_keys.reports).filter(|(member, _)| !member.is_learner);
    let matching_voters =
        voters().filter(|(_, report)| report.as_ref().is_some_and(confirms)).count();
    matching_voters > voters().count() / 2
}

impl Advice {
    /// Short while preparing, so that all members switch at nearly the same time.
    pub(super) fn poll_interval(self) -> Duration {
        if self == Self::Prepare { INTERVAL_WHILE_PREPARED } else { INTERVAL }
    }
}
