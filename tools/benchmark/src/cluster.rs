//! The cluster under load: the login, the endpoints to use, and the warm-up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::ClientCredentials;
use urd_tools::tls::HTTP_2;

use crate::cli::{self, Cli};
use crate::output::complain;
use crate::run::{self, FinishedRun};
use crate::{control, start};

/// A workload that ends sooner than the warm-up is repeated, unless only this much is left.
const WARM_UP_REST_MIN: Duration = Duration::from_millis(50);

/// The endpoints of the command line, with their login.
pub(crate) struct Cluster(Vec<Endpoint>);

impl Cluster {
    pub(crate) fn log_in(
        cli: &Cli,
        endpoints: Vec<Endpoint>,
        credentials: &ClientCredentials,
    ) -> Result<Cluster, String> {
        if *credentials == ClientCredentials::None {
            return Ok(Cluster(endpoints));
        }
        let login = control::log_in(&endpoints, credentials.clone(), cli.common.dial_timeout());
        let login = Some(Arc::new(start::executor()?.run(login)?));
        Ok(Cluster(
            endpoints.into_iter().map(|endpoint| endpoint.with_login(login.clone())).collect(),
        ))
    }

    /// The endpoints to connect to now, and those to which lost connections may move.
    pub(crate) fn choose_endpoints(
        &self,
        cli: &Cli,
    ) -> Result<(Vec<Endpoint>, Vec<Endpoint>), String> {
        let Cluster(given) = self;
        Ok(if cli.common.target_leader {
            let tls = cli.common.tls(HTTP_2)?;
            let (leader, all) = start::executor()?.run(control::find_leader(given, &tls))?;
            (vec![leader], all)
        } else if cli.common.survive_failover {
            (start::executor()?.run(control::reachable_endpoints(given))?, given.clone())
        } else {
            (given.clone(), given.clone())
        })
    }

    pub(crate) fn run(&self, cli: &Cli) -> Result<FinishedRun, String> {
        let (endpoints, failover_endpoints) = self.choose_endpoints(cli)?;
        run::run(cli, &endpoints, &failover_endpoints, cli::new_scenario(cli)?)
    }

    /// Runs the workload for `--warm-up`. Returns its result only if that makes measuring pointless,
    /// as when the server hangs.
    pub(crate) fn warm_up(&self, cli: &mut Cli) -> Result<Option<FinishedRun>, String> {
        let mut rest = cli.common.rounds.warm_up;
        while !rest.is_zero() {
            let duration = std::mem::replace(&mut cli.common.duration, rest);
            let begin = Instant::now();
            let finished = self.run(cli);
            cli.common.duration = duration;
            let finished = finished?;
            if !finished.report.has_only_failed_requests() {
                complain("the warm-up has failed, so the report describes it");
                return Ok(Some(finished));
            }
            for (error, count) in &finished.report.error_counts {
                complain(&format!("{count} requests of the warm-up failed: {error}"));
            }
            rest = rest.saturating_sub(begin.elapsed());
            if rest < WARM_UP_REST_MIN || finished.report.requests == 0 {
                break;
            }
        }
        Ok(None)
    }
}
