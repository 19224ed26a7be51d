//! Decides from the cluster's order and the other members' reports when this member switches.

use std::time::{Duration, Instant};

use tonic::{Code, Status};
use urd_base::ids::{MemberId, Term};
use urd_base::takeover::{Program, Report};
use urd_client::CALL_TIMEOUT;
use urd_config::Config;

use super::session::{Board, Local, Session, endpoints};

/// The pause between two rounds, and the one while the member waits for the others to be prepared.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_PREPARED: Duration = Duration::from_millis(20);
/// The timeout of calls then. It passes if the others have switched already.
const TIMEOUT_WHILE_PREPARED: Duration = Duration::from_secs(1);
/// A prepared member waits this long for the others. A member that has just died keeps its report for about as long.
const PREPARATION_MAX: Duration = Duration::from_secs(10);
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
    /// Do all that shortens the switch, and then set [`Report::is_prepared`].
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
    session: Option<Session>,
    /// The member that has answered the last read, with its term.
    last_read: Option<(MemberId, Term)>,
    served: Term,
    /// Since when this member has been prepared for an order that still holds.
    prepared_at: Option<Instant>,
    /// Since when all members have been ready, without any order.
    ready_at: Option<Instant>,
    /// The time of the next warning, while calls fail.
    warn_at: Option<Instant>,
}

impl Agent {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            session: None,
            last_read: None,
            served: Term(0),
            prepared_at: None,
            ready_at: None,
            warn_at: None,
        }
    }

    /// Publishes the report, and reads the order.
    pub(super) fn round(&mut self, local: &Local) -> Advice {
        let timeout = if local.report.is_prepared { TIMEOUT_WHILE_PREPARED } else { CALL_TIMEOUT };
        match self.exchange(local, timeout) {
            Ok(board) => self.decide(local, &board),
            Err(_) if self.prepared_at.is_some() => Advice::Switch(Switch { served: self.served }),
            Err(status) => {
                self.warn(&status);
                // A new session reads the certificates and the password again.
                self.session = None;
                self.ready_at = None;
                Advice::Unknown
            }
        }
    }

    fn exchange(&mut self, local: &Local, timeout: Duration) -> Result<Board, Status> {
        let endpoints = endpoints(local);
        self.session.take_if(|session| session.endpoints != endpoints);
        let session = match &mut self.session {
            Some(session) => session,
            empty => empty.insert(Session::start(&self.config, local, endpoints)?),
        };
        // The order counts even if the cluster refuses the report, as it does under an alarm.
        let board = session.read(local, timeout)?;
        let published = session.publish(local, timeout);
        // The member had that term before this read began. So a leader with at least that term has confirmed the read.
        if let Some((member, term)) = self.last_read.replace((board.member, board.term))
            && member == board.member
        {
            self.served = self.served.max(term);
        }
        match published {
            Ok(()) => self.warn_at = None,
            Err(status) => self.warn(&status),
        }
        Ok(board)
    }

    fn decide(&mut self, local: &Local, board: &Board) -> Advice {
        let runs = local.report.runs;
        let is_ordered =
            board.order.is_some_and(|order| order.program != runs && order.revision > local.spent);
        if !is_ordered || !local.report.is_ready() {
            self.prepared_at = None;
            self.order_if_due(local, board);
            return Advice::Stay;
        }
        if !local.report.is_prepared {
            return Advice::Prepare;
        }
        let prepared_at = *self.prepared_at.get_or_insert_with(Instant::now);
        let is_awaited = |it: &Report| it.runs == runs && it.is_ready() && !it.is_prepared;
        if board.reports.iter().flatten().any(is_awaited) && prepared_at.elapsed() < PREPARATION_MAX
        {
            return Advice::Prepare;
        }
        Advice::Switch(Switch { served: self.served })
    }

    /// Gives the first order, if all members have been ready for `--takeover-after`.
    fn order_if_due(&mut self, local: &Local, board: &Board) {
        let is_ready = |it: &Option<Report>| it.as_ref().is_some_and(Report::is_ready);
        let is_first = board.order.is_none() && local.report.runs == Program::Etcd;
        let (Some(delay), Some(session)) = (self.config.takeover.after, &self.session) else {
            return;
        };
        if !is_first || !board.reports.iter().all(is_ready) {
            self.ready_at = None;
            return;
        }
        if self.ready_at.get_or_insert_with(Instant::now).elapsed() < delay {
            return;
        }
        tracing::info!(
            "all members have been ready for --takeover-after: ordering the switch to Urd"
        );
        if let Err(status) = session.give_first_order(local) {
            tracing::warn!("cannot give the order: {}", status.message());
        }
    }

    fn warn(&mut self, status: &Status) {
        let now = Instant::now();
        if now < *self.warn_at.get_or_insert(now + WARNING_DELAY) {
            return;
        }
        self.warn_at = Some(now + WARNING_INTERVAL);
        let is_about_login = matches!(
            status.code(),
            Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument
        );
        let remedy = match is_about_login {
            true => {
                "; set --takeover-user to a user who may read and write the prefix urd-takeover/"
            }
            false => "",
        };
        tracing::warn!("cannot report to `urdctl takeover`: {}{remedy}", status.message());
    }
}

impl Advice {
    /// The time until the next round.
    pub(super) fn pause(self) -> Duration {
        if self == Self::Prepare { INTERVAL_WHILE_PREPARED } else { INTERVAL }
    }
}
