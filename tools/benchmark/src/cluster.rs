//! A cluster under load: the login, the endpoints to use, and what carries over from run to run.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::ClientCredentials;
use urd_tools::tls::HTTP_2;

use crate::access::Access;
use crate::cli::Cli;
use crate::output::complain;
use crate::report::members::UsageSampler;
use crate::run::{self, FinishedRun, RunPlan};
use crate::schedule::Pace;
use crate::shared::SharedByRounds;
use crate::{control, interrupt, start};

/// A workload that ends sooner than the warm-up is repeated, unless only this much is left.
const WARM_UP_REST_MIN: Duration = Duration::from_millis(50);
/// How many requests a warm-up sends depends on the server. It has numbers of its own, so that a seed
/// still decides the keys of the measured ones.
const FIRST_WARM_UP_NUMBER: u64 = 500_000_000_000;

pub(crate) struct Cluster {
    pub(crate) access: Access,
    /// Those of the command line, with their login.
    endpoints: Vec<Endpoint>,
    shared: Arc<SharedByRounds>,
    /// Each run continues the numbers of the one before, and so its sequence of keys.
    next_number: Cell<u64>,
    /// `None` unless a page shows the servers' CPU and memory.
    pub(crate) sampler: Option<UsageSampler>,
}

impl Cluster {
    /// Makes the checks that need no server.
    pub(crate) fn new(cli: &Cli, access: Access) -> Result<Cluster, String> {
        let leases = cli.common.clean_up.then(Default::default);
        Ok(Cluster {
            endpoints: access.parse_endpoints()?,
            access,
            shared: Arc::new(SharedByRounds { leases, ..SharedByRounds::default() }),
            next_number: Cell::new(0),
            sampler: None,
        })
    }

    pub(crate) fn log_in(
        &mut self,
        cli: &Cli,
        credentials: &ClientCredentials,
    ) -> Result<(), String> {
        if *credentials == ClientCredentials::None {
            return Ok(());
        }
        let login =
            control::log_in(&self.endpoints, credentials.clone(), cli.common.dial_timeout());
        let login = start::executor()?.run(login).map_err(|error| self.access.labelled(error))?;
        let login = Some(Arc::new(login));
        self.endpoints = self.endpoints.drain(..).map(|it| it.with_login(login.clone())).collect();
        Ok(())
    }

    pub(crate) fn start_sampling(&mut self) -> Result<(), String> {
        self.sampler = Some(UsageSampler::start(&self.access, &self.endpoints)?);
        Ok(())
    }

    /// The endpoints to connect to now, and those to which connections may move.
    pub(crate) fn choose_endpoints(
        &self,
        cli: &Cli,
    ) -> Result<(Vec<Endpoint>, Vec<Endpoint>), String> {
        let (common, mut given) = (&cli.common, self.endpoints.clone());
        if !common.auto_sync_interval.is_zero() {
            given = start::executor()?.run(control::voters(&given, &self.access.tls(HTTP_2)?))?;
        }
        Ok(if common.target_leader {
            let tls = self.access.tls(HTTP_2)?;
            let (leader, all) = start::executor()?.run(control::find_leader(&given, &tls))?;
            (vec![leader], all)
        } else if common.survive_failover {
            (start::executor()?.run(control::reachable_endpoints(&given))?, given)
        } else {
            (given.clone(), given)
        })
    }

    pub(crate) fn run(&self, cli: &Cli, pace: &Pace) -> Result<FinishedRun, String> {
        self.run_from(cli, pace, &self.next_number)
    }

    fn run_from(
        &self,
        cli: &Cli,
        pace: &Pace,
        next_number: &Cell<u64>,
    ) -> Result<FinishedRun, String> {
        let labelled = |error| self.access.labelled(error);
        let (endpoints, members) = &self.choose_endpoints(cli).map_err(labelled)?;
        let plan = RunPlan {
            pace,
            first_number: next_number.get(),
            endpoints,
            members,
            shared: &self.shared,
        };
        self.sampler.iter().for_each(UsageSampler::sample_now);
        let finished = run::run(cli, &plan).map_err(labelled)?;
        self.sampler.iter().for_each(UsageSampler::sample_now);
        let report = &finished.report;
        next_number.update(|first| first + report.requests + report.failed + report.unanswered);
        Ok(finished)
    }

    /// Runs the workload for `--warm-up`. Returns its result only if that makes measuring pointless,
    /// as when the server hangs.
    pub(crate) fn warm_up(&self, cli: &Cli, pace: &Pace) -> Result<Option<FinishedRun>, String> {
        let (mut rest, next_number) = (cli.common.rounds.warm_up, Cell::new(FIRST_WARM_UP_NUMBER));
        while !rest.is_zero() {
            let pace = Pace { duration: rest, stages: None, ..pace.clone() };
            let finished = self.run_from(cli, &pace, &next_number)?;
            if !finished.report.has_only_failed_requests() || interrupt::has_come() {
                complain("the run has ended in its warm-up, so the report describes that");
                return Ok(Some(finished));
            }
            for (error, count) in &finished.report.error_counts {
                complain(&format!("{count} requests of the warm-up failed: {error}"));
            }
            rest = rest.saturating_sub(Instant::now() - finished.started_at);
            if rest < WARM_UP_REST_MIN || finished.report.requests == 0 {
                break;
            }
        }
        Ok(None)
    }

    /// Does nothing without `--clean-up`.
    pub(crate) fn clean_up(&self, cli: &Cli) -> Result<(), String> {
        let Some(leases) = &self.shared.leases else { return Ok(()) };
        let prefix = cli.workload.writes_keys().then(|| cli.own_prefix());
        let leases = std::mem::take(&mut *leases.lock());
        let removed = start::executor()?.run(control::remove(&self.endpoints, prefix, leases));
        removed.map_err(|error| self.access.labelled(format!("--clean-up: {error}")))
    }
}
