//! The cluster under load: the login, the endpoints to use, and the warm-up.

use std::sync::Arc;
use std::time::Duration;

use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::ClientCredentials;
use urd_tools::tls::HTTP_2;

use crate::cli::{self, Cli};
use crate::output::complain;
use crate::run::{self, FinishedRun};
use crate::{control, start};

/// A workload that ends sooner than the warm-up is repeated, unless only this much is left.
const WARM_UP_REST_MIN: Duration = Duration::from_millis(50);

pub(crate) struct Cluster {
    /// The endpoints to connect to at the start.
    endpoints: Vec<Endpoint>,
    /// Those to which lost connections may move.
    failover_endpoints: Vec<Endpoint>,
}

impl Cluster {
    pub(crate) fn find(
        cli: &Cli,
        given: Vec<Endpoint>,
        credentials: &ClientCredentials,
    ) -> Result<Cluster, String> {
        let given = log_in(cli, given, credentials)?;
        let (endpoints, failover_endpoints) = if cli.common.target_leader {
            let tls = cli.common.tls(HTTP_2)?;
            let (leader, all) = start::executor()?.run(control::find_leader(&given, &tls))?;
            (vec![leader], all)
        } else if cli.common.survive_failover {
            (start::executor()?.run(control::reachable_endpoints(&given))?, given)
        } else {
            (given.clone(), given)
        };
        Ok(Cluster { endpoints, failover_endpoints })
    }

    pub(crate) fn first_endpoint(&self) -> &Endpoint {
        &self.endpoints[0]
    }

    pub(crate) fn run(&self, cli: &Cli) -> Result<FinishedRun, String> {
        run::run(cli, &self.endpoints, &self.failover_endpoints, cli::new_scenario(cli)?)
    }

    /// Runs the workload for `--warm-up`. Returns its result only if that makes measuring pointless,
    /// as when the server hangs.
    pub(crate) fn warm_up(&self, cli: &mut Cli) -> Result<Option<FinishedRun>, String> {
        let mut rest = cli.common.rounds.warm_up;
        while !rest.is_zero() {
            let duration = std::mem::replace(&mut cli.common.duration, rest);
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
            rest = rest.saturating_sub(finished.started_at.elapsed());
            if rest < WARM_UP_REST_MIN || finished.report.requests == 0 {
                break;
            }
        }
        Ok(None)
    }
}

/// Logs in, so that requests to all endpoints use the user's token.
fn log_in(
    cli: &Cli,
    endpoints: Vec<Endpoint>,
    credentials: &ClientCredentials,
) -> Result<Vec<Endpoint>, String> {
    if *credentials == ClientCredentials::None {
        return Ok(endpoints);
    }
    let login = control::log_in(&endpoints, credentials.clone(), cli.common.dial_timeout());
    let login = Some(Arc::new(start::executor()?.run(login)?));
    Ok(endpoints.into_iter().map(|endpoint| endpoint.with_login(login.clone())).collect())
}
