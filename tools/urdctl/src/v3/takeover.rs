//! `takeover`, `takeover status` and `takeover revert`: switch a cluster whose members carry etcd
//! between etcd and Urd.

use std::fmt::Write;
use std::time::{Duration, Instant};

use clap::Subcommand;
use urd_base::ids::{ClusterId, MemberId};
use urd_documents::takeover::{
    MemberProgram, SwitchOrder, TakeoverCheck, TakeoverKeys, TakeoverReport,
};
use urd_proto::etcdserverpb as pb;
use urd_tools::columns::printable;

use super::client::Client;
use super::global::Global;
use super::methods::{ALARM_LIST, MEMBER_LIST, PUT, RANGE, ROLE_ADD, ROLE_DELETE, ROLE_LIST};
use super::print::Format;
use crate::failure::Failure;
use crate::output::print;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROLL_CALL_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: usize = 10;
/// A switch fails if no member has responded for this long. A rollback converts all data meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(1800);
/// A switch fails if the cluster has served for this long without a further member having switched.
const STANDSTILL_MAX: Duration = Duration::from_secs(90);
/// The members that have not switched are named after a standstill of this length.
const REPORT_AFTER: Duration = Duration::from_secs(5);
const NO_REPORT_HINT: &str =
    "it is down, carries no etcd, or cannot write to the cluster: see its log";

/// Complete a rolling migration: switch all members from the bundled etcd to Urd
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Switch as soon as a majority is ready. The other members follow when they are ready
    #[arg(long, global = true)]
    force: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print whether each member runs etcd or Urd, and its readiness checks. Fails unless all are
    /// ready to switch
    Status,
    /// Roll back a rolling migration: switch all members back to the bundled etcd
    Revert,
}

pub(crate) async fn run(global: &Global, args: Args) -> Result<(), Failure> {
    let format = global.printer()?.format;
    let client = Client::new(global)?;
    match (args.command, format) {
        (Some(Command::Status), Format::Simple | Format::Json) => status(&client, format).await,
        (None, Format::Simple) => switch(&client, MemberProgram::Urd, args.force).await,
        (Some(Command::Revert), Format::Simple) => {
            switch(&client, MemberProgram::Etcd, args.force).await
        }
        _ => Err(Failure::bad_flag_value(
            "takeover only supports simple output; takeover status also supports json",
        )),
    }
}

async fn status(client: &Client, format: Format) -> Result<(), Failure> {
    let cluster = Cluster::read_with_alarms(client).await?;
    match format {
        Format::Json => print(cluster.json())?,
        _ => print(cluster.describe())?,
    }
    match cluster.members.iter().filter(|member| !member.is_ready()).count() {
        0 => Ok(()),
        count => Err(Failure::error(format!("{count} of the members cannot switch"))),
    }
}

/// Orders `target_program`, and waits until the members have switched.
async fn switch(
    client: &Client,
    target_program: MemberProgram,
    force: bool,
) -> Result<(), Failure> {
    // Check twice. First without a write, so that a cluster that cannot switch stays unchanged.
    // Then after a roll call, which writes a key and reveals members that have just stopped.
    let orders = retry_transient(async || stored_orders(client).await).await;
    orders.map_err(|failure| {
        failure.context("a switch needs a working cluster, and the role root")
    })?;
    let cluster = retry_transient(async || Cluster::read_with_alarms(client).await).await?;
    switching_members(&cluster, target_program, force)?;
    let cluster = call_the_roll(client, cluster.keys).await?;
    let switching_ids = switching_members(&cluster, target_program, force)?;
    retry_transient(async || give_order(client, &cluster, target_program).await).await?;
    // Connections break while the members switch.
    client.silence_failover_warnings();
    let cluster = await_switch(client, target_program, &switching_ids).await?;
    // A member that missed the roll call may have left an outdated report.
    let switched_count = cluster.members.iter().filter(|it| switching_ids.contains(&it.id)).count();
    print(format!("{switched_count} of {} members run {target_program}\n", cluster.members.len()))
}

async fn stored_orders(client: &Client) -> Result<Vec<SwitchOrder>, Failure> {
    let roles = client.call(&ROLE_LIST, &pb::AuthRoleListRequest::default()).await?.roles;
    Ok(roles.iter().filter_map(|role| SwitchOrder::of_role(role)).collect())
}

/// Replaces all earlier orders. If all members run `program` already, that only cancels them.
async fn give_order(
    client: &Client,
    cluster: &Cluster,
    program: MemberProgram,
) -> Result<(), Failure> {
    let order = cluster.order_to(program);
    let stored = stored_orders(client).await?;
    let is_outdated =
        |it: &&SwitchOrder| it.program != program || !order.tickets.is_empty() && **it != order;
    for outdated in stored.iter().filter(is_outdated) {
        client.call(&ROLE_DELETE, &pb::AuthRoleDeleteRequest { role: outdated.role() }).await?;
    }
    let key = cluster.keys.order().into();
    client
        .call(&PUT, &pb::PutRequest { key, value: program.order().into(), ..Default::default() })
        .await?;
    if !order.tickets.is_empty() && !stored.contains(&order) {
        client.call(&ROLE_ADD, &pb::AuthRoleAddRequest { name: order.role() }).await?;
    }
    Ok(())
}

/// The ids of the members that run `target_program` (etcd or Urd) or are ready to switch to it.
/// Fails unless these are all members, or with `force` a majority of the voters.
fn switching_members(
    cluster: &Cluster,
    target_program: MemberProgram,
    force: bool,
) -> Result<Vec<u64>, Failure> {
    let can_switch = |member: &&Member| member.is_ready() || member.runs(target_program);
    let switching: Vec<&Member> = cluster.members.iter().filter(can_switch).collect();
    let voter_count = cluster.members.iter().filter(|member| member.is_voter).count();
    let has_majority = switching.iter().filter(|member| member.is_voter).count() > voter_count / 2;
    if switching.len() == cluster.members.len() || force && has_majority {
        return Ok(switching.iter().map(|member| member.id).collect());
    }
    print(cluster.describe())?;
    Err(Failure::error(if has_majority {
        "not all members are ready, so nothing was changed. With --force, the others switch without them"
    } else {
        "no majority of the members is ready, so nothing was changed"
    }))
}

/// Reads the cluster's state, without the reports of members that have just stopped, which stay
/// until their leases expire. To find those, it writes the roll call key. Each running member
/// copies that write's revision into its report. Reports that lack it after `ROLL_CALL_TIMEOUT` are
/// dropped.
async fn call_the_roll(client: &Client, keys: TakeoverKeys) -> Result<Cluster, Failure> {
    let put_roll_call = pb::PutRequest { key: keys.roll_call().into(), ..Default::default() };
    let response = retry_transient(async || client.call(&PUT, &put_roll_call).await).await?;
    let roll_call_revision = response.header.unwrap_or_default().revision;
    let deadline = Instant::now() + ROLL_CALL_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut cluster = retry_transient(async || Cluster::read(client).await).await?;
        let reports = cluster.members.iter_mut().map(|member| &mut member.report);
        let stale_count = reports
            .filter_map(|report| report.take_if(|it| it.roll_call.0 < roll_call_revision))
            .count();
        if stale_count == 0 || Instant::now() >= deadline {
            return Ok(cluster);
        }
    }
}

/// Repeats a step after transient errors, such as those of an election. The step must be safe to
/// repeat.
async fn retry_transient<T>(step: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 1..ATTEMPTS_MAX {
        match step().await {
            Err(failure) if failure.is_transient() => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
    step().await
}

async fn await_switch(
    client: &Client,
    target_program: MemberProgram,
    switching_ids: &[u64],
) -> Result<Cluster, Failure> {
    let mut last_response_at = Instant::now();
    let mut standstill_since = Instant::now();
    let mut previous_missing_count = switching_ids.len();
    let mut is_standstill_reported = false;
    let mut repeated_orders = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let read = async { Ok((Cluster::read(client).await?, stored_orders(client).await?)) };
        let (cluster, orders) = match read.await {
            Ok(read) => read,
            Err(failure) if last_response_at.elapsed() >= SILENCE_MAX => return Err(failure),
            Err(_) => {
                // Connect and log in again: after a switch, the member's new program does not know
                // this connection's token.
                client.switch_endpoint();
                standstill_since = Instant::now();
                continue;
            }
        };
        last_response_at = Instant::now();
        let is_missing =
            |member: &&Member| switching_ids.contains(&member.id) && !member.runs(target_program);
        let missing_names: Vec<_> =
            cluster.members.iter().filter(is_missing).map(|it| printable(&it.name)).collect();
        let missing = missing_names.len();
        if missing == 0 {
            return Ok(cluster);
        }
        let wanted = cluster.order_to(target_program);
        let is_ordered = orders.iter().any(|it| it.program == target_program)
            || cluster.ordered_program == Some(target_program);
        if !is_ordered {
            print(cluster.describe())?;
            return Err(Failure::error("the order was withdrawn or replaced"));
        }
        // A member that has restarted has a new ticket. A failed attempt is repeated in the next round.
        let is_named = |ticket| orders.iter().any(|it| it.tickets.contains(ticket));
        if !wanted.tickets.iter().all(is_named) && repeated_orders < ATTEMPTS_MAX {
            repeated_orders += 1;
            give_order(client, &cluster, target_program).await.ok();
        }
        if std::mem::replace(&mut previous_missing_count, missing) != missing {
            standstill_since = Instant::now();
            is_standstill_reported = false;
        }
        if !is_standstill_reported && standstill_since.elapsed() >= REPORT_AFTER {
            is_standstill_reported = true;
            eprintln!(
                "waiting: the order is given, and these members do not run {target_program} yet: {}",
                missing_names.join(", ")
            );
        }
        // The members check once more when they get the order.
        let cannot_begin = cluster.members.iter().all(|member| {
            member.report.as_ref().is_some_and(|it| it.runs != target_program && !it.is_ready())
        });
        if standstill_since.elapsed() >= STANDSTILL_MAX || cannot_begin && is_standstill_reported {
            print(cluster.describe())?;
            if !cluster.members.iter().any(|member| member.runs(target_program)) {
                give_order(client, &cluster, target_program.other()).await?;
                return Err(Failure::error(
                    "the order was withdrawn, because no majority has confirmed it",
                ));
            }
            return Err(Failure::error(format!(
                "{missing} of the members do not run {target_program} yet. They follow the majority when they are ready"
            )));
        }
    }
}

/// The members, and the state of a switch between etcd and Urd as the cluster's takeover keys have
/// it.
struct Cluster {
    keys: TakeoverKeys,
    /// The program that all members shall run. `None` if no order was given.
    ordered_program: Option<MemberProgram>,
    members: Vec<Member>,
}

struct Member {
    id: u64,
    name: String,
    is_voter: bool,
    /// The member's program and its readiness checks, which it keeps in a key with a lease.
    report: Option<TakeoverReport>,
}

impl Member {
    fn is_ready(&self) -> bool {
        self.report.as_ref().is_some_and(TakeoverReport::is_ready)
    }

    fn runs(&self, program: MemberProgram) -> bool {
        self.report.as_ref().is_some_and(|report| report.runs == program)
    }
}

impl Cluster {
    async fn read(client: &Client) -> Result<Self, Failure> {
        let member_list = client.call(&MEMBER_LIST, &pb::MemberListRequest::default()).await?;
        let keys = TakeoverKeys(ClusterId(member_list.header.unwrap_or_default().cluster_id));
        let [key, range_end] = keys.range().map(Into::into);
        let takeover_kvs =
            client.call(&RANGE, &pb::RangeRequest { key, range_end, ..Default::default() }).await?;
        let value_of =
            |key: String| takeover_kvs.kvs.iter().find(|it| it.key == key).map(|it| &it.value);
        let with_report = |member: pb::Member| {
            let id = MemberId(member.id);
            Member {
                id: member.id,
                name: if member.name.is_empty() { id.to_string() } else { member.name },
                is_voter: !member.is_learner,
                report: value_of(keys.report(id)).and_then(|it| serde_json::from_slice(it).ok()),
            }
        };
        let mut members: Vec<Member> = member_list.members.into_iter().map(with_report).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self {
            keys,
            ordered_program: value_of(keys.order()).and_then(|it| MemberProgram::of_order(it)),
            members,
        })
    }

    /// Adds a failed check for each alarm, under which the members cannot update their reports.
    async fn read_with_alarms(client: &Client) -> Result<Self, Failure> {
        let mut cluster = Self::read(client).await?;
        let mut alarms = client.call(&ALARM_LIST, &pb::AlarmRequest::default()).await?.alarms;
        alarms.dedup_by_key(|it| it.alarm);
        for alarm in alarms {
            let text = format!(
                "{} is raised: remove its cause, and run `urdctl alarm disarm`",
                alarm.alarm().as_str_name()
            );
            for report in cluster.members.iter_mut().filter_map(|it| it.report.as_mut()) {
                report.checks.push(TakeoverCheck::new("alarm", Err(text.clone())));
            }
        }
        Ok(cluster)
    }

    fn order_to(&self, program: MemberProgram) -> SwitchOrder {
        SwitchOrder::to(program, self.members.iter().filter_map(|it| it.report.as_ref()))
    }

    fn describe(&self) -> String {
        let mut text = String::new();
        for Member { name, report, .. } in &self.members {
            let name = printable(name);
            let Some(report) = report else {
                writeln!(text, "{name}: no report\n  {NO_REPORT_HINT}").ok();
                continue;
            };
            let state = if report.is_ready() { "ready" } else { "not ready" };
            writeln!(text, "{name}: runs {} {}, {state}", report.runs, report.version).ok();
            for check in &report.checks {
                let outcome = if check.has_passed { "ok" } else { "FAILED" };
                writeln!(text, "  {outcome}: {}: {}", check.name, check.text).ok();
            }
        }
        if let Some(program) = self.ordered_program {
            writeln!(text, "The members have the order to run {program}").ok();
        }
        text
    }

    fn json(&self) -> String {
        let member =
            |it: &Member| serde_json::json!({"id": it.id, "name": it.name, "report": it.report});
        let members: Vec<_> = self.members.iter().map(member).collect();
        format!("{}\n", serde_json::json!({"order": self.ordered_program, "members": members}))
    }
}
