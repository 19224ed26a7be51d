//! Decides from the cluster's order and the other members' reports when this member switches.

use std::time::{Duration, Instant};

use tonic::{Code, Status};
use urd_base::ids::{MemberId, Term};
use urd_base::takeover::{MemberProgram, TakeoverReport};
use urd_base::throttle::Throttle;
use urd_client::CALL_TIMEOUT;
use urd_config::Config;

use super::peers;
use super::session::{Board, CarrierSession, LocalReport, endpoints};

/// The pause between two rounds, and the one while the member waits for the others to be prepared.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_PREPARED: Duration = Duration::from_millis(20);
/// The timeout of calls then. It passes if the others have switched already.
const TIMEOUT_WHILE_PREPARED: Duration = Duration::from_secs(1);
/// A prepared member waits this long for the others. A member that has just died keeps its report for about as long.
const PREPARATION_MAX: Duration = Duration::from_secs(10);
/// Time within which the members that run have reported on an order.
const REPORTS_MAX: Duration = Duration::from_secs(5);
/// An order that no majority confirms within this time is withdrawn, so that it cannot switch the cluster much later.
const CONFIRMATION_MAX: Duration = Duration::from_secs(60);
/// The time from the decision to the switch, in which the other members reach the same decision.
pub(super) const GRACE: Duration = Duration::from_millis(200);
/// Failures are logged once they have lasted this long, and then at an interval. A start or an election causes shorter ones.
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
    Switch(Switch),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Switch {
    /// A leader with this term or a later one has committed an entry.
    pub(super) served: Term,
}

pub(super) struct Agent {
    config: Config,
    session: Option<CarrierSession>,
    /// The member that has answered the last read, with its term.
    last_read: Option<(MemberId, Term)>,
    served: Term,
    /// Since when a majority, and this member, have been prepared for an order that still holds.
    prepared_at: Option<Instant>,
    /// Since when the cluster has had an order that no majority has confirmed.
    unconfirmed_at: Option<Instant>,
    /// Since when all members have been ready, without any order.
    ready_at: Option<Instant>,
    /// Limits the warnings about failed calls. `None` while calls succeed.
    warnings: Option<Throttle>,
}

impl Agent {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            session: None,
            last_read: None,
            served: Term(0),
            prepared_at: None,
            unconfirmed_at: None,
            ready_at: None,
            warnings: None,
        }
    }

    /// Publishes this member's report in the cluster's keys, reads the order to switch between etcd and Urd, and returns the
    /// member's next step.
    pub(super) fn round(&mut self, local: &LocalReport) -> Advice {
        let timeout = if local.report.is_prepared { TIMEOUT_WHILE_PREPARED } else { CALL_TIMEOUT };
        match self.exchange(local, timeout) {
            Ok(board) => self.decide(local, &board),
            // A majority was prepared, so the cluster has probably stopped responding because the others have switched.
            Err(_) if self.prepared_at.is_some() => Advice::Switch(Switch { served: self.served }),
            Err(status) => {
                self.warn(&status);
                // A new session reads the certificates and the password again.
                self.session = None;
                self.ready_at = None;
                self.unconfirmed_at = None;
                Advice::Unknown
            }
        }
    }

    /// Reads the order to switch and all members' reports (the `Board`) from the cluster's keys, and publishes this member's
    /// report.
    fn exchange(&mut self, local: &LocalReport, timeout: Duration) -> Result<Board, Status> {
        let endpoints = endpoints(local);
        self.session.take_if(|session| session.endpoints != endpoints);
        let session = match &mut self.session {
            Some(session) => session,
            empty => empty.insert(CarrierSession::start(&self.config, local, endpoints)?),
        };
        // The order counts even if the cluster refuses the report, as it does under an alarm.
        let board = session.read(local, timeout)?;
        let published = session.publish(local, &board, timeout);
        // The member had that term before this read began. So a leader with at least that term has confirmed the read.
        if let Some((member, term)) = self.last_read.replace((board.member, board.term))
            && member == board.member
        {
            self.served = self.served.max(term);
        }
        match published {
            Ok(()) => self.warnings = None,
            Err(status) => self.warn(&status),
        }
        Ok(board)
    }

    /// Decides whether this member stays, prepares or switches to the other program, etcd or Urd. It switches once it and a
    /// majority are prepared, and no other ready member is still preparing, or `PREPARATION_MAX` has passed. Also gives the order
    /// of `--takeover-after`, and withdraws an order that no majority confirms.
    fn decide(&mut self, local: &LocalReport, board: &Board) -> Advice {
        let runs = local.report.runs;
        let order = board.order.filter(|order| order.program != runs);
        let is_confirmed =
            order.is_some_and(|order| self.is_confirmed(local, board, order.program));
        if is_due(&mut self.unconfirmed_at, order.is_some() && !is_confirmed, CONFIRMATION_MAX) {
            tracing::warn!("no majority has confirmed the order to switch: withdrawing it");
            self.order(local, board, runs);
        }
        if self.is_first_order_due(local, board) {
            tracing::info!("all members have been ready for --takeover-after: ordering the switch");
            self.order(local, board, MemberProgram::Urd);
        }
        // An order up to `spent` is older than this member's last revert, and must not undo it.
        let obeys = order.is_some_and(|it| it.revision > local.spent) && local.report.is_ready();
        let may_switch = obeys && local.report.is_prepared && is_confirmed;
        let has_waited = is_due(&mut self.prepared_at, may_switch, PREPARATION_MAX);
        let is_awaited = |it: &TakeoverReport| it.runs == runs && it.is_ready() && !it.is_prepared;
        if may_switch && (has_waited || !board.reports.iter().flatten().any(is_awaited)) {
            return Advice::Switch(Switch { served: self.served });
        }
        if obeys { Advice::Prepare } else { Advice::Stay }
    }

    /// Whether most voters run `wanted`, or are prepared for it. Their reports on the `board` tell, or else their peer URLs.
    fn is_confirmed(&self, local: &LocalReport, board: &Board, wanted: MemberProgram) -> bool {
        if has_majority(local, board, |it| it.runs == wanted || it.is_prepared) {
            return true;
        }
        // Members that have switched long ago may carry no etcd any more, and so have no reports.
        self.unconfirmed_at.is_some_and(|at| at.elapsed() >= REPORTS_MAX)
            && peers::is_run_by_majority(&self.config, &local.members, wanted)
    }

    /// Whether all members have been ready for `--takeover-after`, and have never switched.
    fn is_first_order_due(&mut self, local: &LocalReport, board: &Board) -> bool {
        let Some(delay) = self.config.takeover.after else { return false };
        let is_first =
            board.order.is_none() && local.report.runs == MemberProgram::Etcd && local.spent.0 == 0;
        let is_ready =
            |it: &Option<TakeoverReport>| it.as_ref().is_some_and(TakeoverReport::is_ready);
        is_due(&mut self.ready_at, is_first && board.reports.iter().all(is_ready), delay)
    }

    fn order(&self, local: &LocalReport, board: &Board, program: MemberProgram) {
        let session = self.session.as_ref().expect("invariant: it has read the board");
        if let Err(status) = session.order(local, board, program) {
            tracing::warn!("cannot give the order: {}", status.message());
        }
    }

    /// Logs a failed call to the cluster, with a remedy if the login is the cause. Brief failures, as in an election, are not
    /// logged.
    fn warn(&mut self, status: &Status) {
        let delayed = || Throttle::starting_at(Instant::now() + WARNING_DELAY, WARNING_INTERVAL);
        if !self.warnings.get_or_insert_with(delayed).admit() {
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

/// Whether a condition has held for `time`. `since` keeps the moment from which it has.
fn is_due(since: &mut Option<Instant>, holds: bool, time: Duration) -> bool {
    if !holds {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= time
}

/// Whether most voters have published a report on their switch between etcd and Urd for which `counts` is true.
fn has_majority(
    local: &LocalReport,
    board: &Board,
    counts: impl Fn(&TakeoverReport) -> bool,
) -> bool {
    let voters =
        || local.members.iter().zip(&board.reports).filter(|(member, _)| !member.is_learner);
    let counted = voters().filter(|(_, report)| report.as_ref().is_some_and(&counts)).count();
    counted > voters().count() / 2
}

impl Advice {
    /// The time until the next round.
    pub(super) fn pause(self) -> Duration {
        if self == Self::Prepare { INTERVAL_WHILE_PREPARED } else { INTERVAL }
    }
}
