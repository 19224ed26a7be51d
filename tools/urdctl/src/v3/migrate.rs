//! `migrate status`, `finish`, `release` and `abort`: the migration of a cluster that was started
//! with `--migrate-from`.

use std::time::Duration;

use clap::Subcommand;
use urd_base::ids::LeaseId;
use urd_proto::urdpb;

use super::client::Client;
use super::global::Global;
use super::methods::{MIGRATION_ABORT, MIGRATION_FINISH, MIGRATION_RELEASE, MIGRATION_STATUS};
use crate::failure::Failure;

/// Timeout of `migrate finish`, whose checks hash the data of both clusters.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a member waits for an unreachable etcd. `migrate status`, `release` and `abort` add
/// this to `--command-timeout`.
const UNREACHABLE_ETCD_WAIT: Duration = Duration::from_secs(4);
/// Maximum number of lease ids that are printed in a line.
const LEASES_SHOWN: usize = 10;
const NEXT_STEPS: &str =
    "Move all clients to this cluster, stop etcd, then run `urdctl migrate release`";

#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Print the progress of the migration and, once it has finished, the clients that still use
    /// etcd
    Status,
    /// Stop writes at the source, which is etcd or Urd, and allow them at this cluster
    Finish {
        /// Only check whether the migration can finish, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// The source cluster is permanently lost: allow writes at this cluster anyway. The
        /// source's last changes may be missing
        #[arg(long)]
        source_lost: bool,
        /// With --source-lost: add this to the cluster's revision, and compact its history. It must
        /// exceed the number of revisions that were not copied [default: skip revisions by the
        /// clock, and keep the history]
        #[arg(long, requires = "source_lost", value_name = "N",
            value_parser = clap::value_parser!(i64).range(1..))]
        bump_revision: Option<i64>,
        /// Switch even if the source has v2 keys or v2 users, and leave them behind
        #[arg(long)]
        without_v2: bool,
    },
    /// After `migrate finish`: declare that etcd is stopped, so that the leases copied from it may
    /// expire
    Release,
    /// Abort the migration. etcd continues as before
    Abort,
}

pub(crate) async fn run(global: &Global, command: MigrateCommand) -> Result<(), Failure> {
    let printer = global.printer()?;
    let client = Client::new(global)?;
    let timeout = Some(global.short_timeout().saturating_add(UNREACHABLE_ETCD_WAIT));
    match command {
        MigrateCommand::Status => {
            let response =
                client.call_within(timeout, &MIGRATION_STATUS, &urdpb::StatusRequest {}).await?;
            printer.print_response(&response, describe_status(&response), None)
        }
        MigrateCommand::Finish { dry_run, source_lost, bump_revision, without_v2 } => {
            let bump_revision = bump_revision.unwrap_or_default();
            let request = urdpb::FinishRequest { dry_run, source_lost, bump_revision, without_v2 };
            let finished = client.call_within(Some(FINISH_TIMEOUT), &MIGRATION_FINISH, &request);
            let response = finished.await?;
            let failed_count = response.checks.iter().filter(|check| !check.passed).count();
            printer.print_response(&response, describe_finish(&response, dry_run), None)?;
            match failed_count {
                0 => Ok(()),
                _ => Err(Failure::error(format!("{failed_count} of the checks failed"))),
            }
        }
        MigrateCommand::Release => {
            let response =
                client.call_within(timeout, &MIGRATION_RELEASE, &urdpb::ReleaseRequest {}).await?;
            let text = format!(
                "Released. Leases that were still held, and have their whole TTL now: {}. Remove --migrate-from\n",
                response.leases
            );
            printer.print_response(&response, text, None)
        }
        MigrateCommand::Abort => {
            let response =
                client.call_within(timeout, &MIGRATION_ABORT, &urdpb::AbortRequest {}).await?;
            let mut text =
                "Aborted: etcd goes on as before. This cluster takes no requests any more\n"
                    .to_owned();
            if !response.problem.is_empty() {
                text += &format!(
                    "etcd cannot be asked: {}\nIf a switch has left alarms there, run `etcdctl alarm disarm`, but only if every cluster that has followed it has aborted; see docs/migrating/live.md\n",
                    response.problem
                );
            }
            printer.print_response(&response, text, None)
        }
    }
}

/// The response's `problem` is empty if etcd has responded.
fn describe_status(response: &urdpb::StatusResponse) -> String {
    let urdpb::StatusResponse { revision, etcd_revision, etcd_version, problem, .. } = response;
    let etcd_state = if problem.is_empty() {
        format!("etcd {etcd_version} is at revision {etcd_revision}")
    } else {
        format!("etcd cannot be asked: {problem}")
    };
    let mut text = match response.phase() {
        urdpb::Phase::None => {
            format!(
                "No migration is under way. This cluster takes writes, at revision {revision}\n"
            )
        }
        urdpb::Phase::Aborted => {
            format!("The migration was aborted at revision {revision}. Start a new cluster\n")
        }
        urdpb::Phase::Copying => format!("Copying, at revision {revision}; {etcd_state}\n"),
        urdpb::Phase::Switching => format!("Switching, at revision {revision}; {etcd_state}\n"),
        urdpb::Phase::Following => {
            let lag = (etcd_revision - revision).max(0);
            let lag = if problem.is_empty() { format!(", {lag} behind") } else { String::new() };
            format!("Following, at revision {revision}{lag}; {etcd_state}\n")
        }
    };
    // Between `migrate finish` and `migrate release`, the response lists the clients and leases
    // that remain at etcd.
    if let Some(remains) = &response.remains {
        for line in [etcd_state].into_iter().chain(describe_remains(remains, problem.is_empty())) {
            text += &(line + "\n");
        }
    }
    if !response.failure.is_empty() {
        text += &format!("Last error: {}\n", response.failure);
    }
    text
}

/// Output lines about the clients and leases that remain at etcd after a migration. A held lease
/// does not expire in this cluster, because its client may still renew it at etcd.
fn describe_remains(remains: &urdpb::Remains, has_etcd_responded: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if remains.takes_writes {
        lines.push(
            "WARNING: etcd takes writes again, and this cluster does not get them".to_owned(),
        );
    }
    let until = if has_etcd_responded {
        "they expire at etcd"
    } else {
        "etcd responds or is declared stopped"
    };
    lines.push(format!("Leases that are held until {until}: {}", remains.held_leases));
    if has_etcd_responded {
        lines.push(format!(
            "Leases that are renewed at etcd: {}",
            count_and_ids(&remains.renewed_leases)
        ));
    }
    if !remains.ended_leases.is_empty() {
        let ids = count_and_ids(&remains.ended_leases);
        lines.push(format!(
            "WARNING: leases that have ended here, and that etcd can still renew: {ids}"
        ));
    }
    if remains.unexamined_leases > 0 {
        lines.push(format!("Leases that were not examined in time: {}", remains.unexamined_leases));
    }
    for urdpb::Watchers { endpoint, watchers, streams, problem } in &remains.watchers {
        lines.push(if problem.is_empty() {
            format!("Watchers at {endpoint}, which get no events: {watchers}; streams: {streams}")
        } else {
            format!("Watchers at {endpoint}: unknown ({problem})")
        });
    }
    lines.push(NEXT_STEPS.to_owned());
    lines
}

fn count_and_ids(leases: &[i64]) -> String {
    let shown: Vec<String> =
        leases.iter().take(LEASES_SHOWN).map(|&id| format!("{:016x}", LeaseId(id))).collect();
    match leases.len() {
        0 => "0".to_owned(),
        count @ ..=LEASES_SHOWN => format!("{count} ({})", shown.join(", ")),
        count => format!("{count} ({}, ...)", shown.join(", ")),
    }
}

fn describe_finish(response: &urdpb::FinishResponse, is_dry_run: bool) -> String {
    let mut text = String::new();
    for urdpb::Check { name, passed, text: finding } in &response.checks {
        let verdict = if *passed { "ok" } else { "FAILED" };
        text += &format!("{verdict}: {name}: {finding}\n");
    }
    // Only `--source-lost` raises the revision.
    if response.raised_revision > 0 {
        return text + &describe_finish_without_source(response, is_dry_run);
    }
    if !is_dry_run {
        // The member reports revision 0 if it could not ask etcd for it any more.
        let at_revision = match response.revision {
            0 => String::new(),
            revision => format!(" at revision {revision}"),
        };
        let is_confirmed = response.checks.iter().all(|check| check.passed);
        let etcd = if is_confirmed { ", and etcd none" } else { "" };
        text += &format!(
            "Finished{at_revision}. Nobody could write for {} ms. This cluster takes writes now{etcd}\n",
            response.pause_ms
        );
    }
    if response.held_leases > 0 {
        let held_count = response.held_leases;
        text += &format!(
            "Leases that are held until they expire at etcd: {held_count}\n{NEXT_STEPS}\n"
        );
    }
    text
}

fn describe_finish_without_source(response: &urdpb::FinishResponse, is_dry_run: bool) -> String {
    let urdpb::FinishResponse { revision, raised_revision, .. } = response;
    let verb = if is_dry_run { "would be" } else { "are" };
    let mut text = format!(
        "The last revision that was copied is {revision}. Later changes of the source {verb} lost\n\
         If the source had v2 keys or v2 users, they {verb} lost too, because they are never copied\n"
    );
    if !is_dry_run {
        text += &format!(
            "This cluster takes writes now, after revision {raised_revision}. Never start the source \
             again, and remove --migrate-from\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_revision_is_left_out() {
        for (revision, beginning) in [(0, "Finished. "), (7, "Finished at revision 7. ")] {
            let response = urdpb::FinishResponse { revision, ..urdpb::FinishResponse::default() };
            assert!(describe_finish(&response, false).starts_with(beginning));
        }
    }
}
