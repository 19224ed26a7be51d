//! `takeover`, `takeover status` and `takeover revert`: switch a cluster whose members carry etcd between etcd and Urd.

use std::fmt::Write;
use std::time::{Duration, Instant};

use clap::Subcommand;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::takeover::{MemberProgram, TakeoverKeys, TakeoverReport};
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::global::Global;
use super::methods::{MEMBER_LIST, PUT, RANGE};
use super::print::Format;
use crate::failure::Failure;
use crate::output::print;

const PAUSE: Duration = Duration::from_millis(200);
const ROLL_CALL_MAX: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: usize = 10;
/// A switch fails if no member has responded for this long. The way back converts all data meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(1800);
/// A switch fails if the cluster has served for this long without a further member having switched.
const STANDSTILL_MAX: Duration = Duration::from_secs(90);
/// The members that have not switched are named after a standstill of this length.
const REPORT_AFTER: Duration = Duration::from_secs(5);
const NO_REPORT: &str = "it is down, carries no etcd, or cannot write to the cluster: see its log";

/// Switch all members from the etcd that they carry to Urd
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Switch as soon as a majority is ready. The other members follow when they are
    #[arg(long, global = true)]
    force: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the program and the checks of each member. Fails unless all are ready to switch
    Status,
    /// Switch all members back to the etcd that they carry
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
        _ => Err(Failure::bad_feature("takeover prints simple, and takeover status also json")),
    }
}

async fn status(client: &Client, format: Format) -> Result<(), Failure> {
    let cluster = Cluster::read(client).await?;
    match format {
        Format::Json => print(cluster.json())?,
        _ => print(cluster.describe())?,
    }
    match cluster.members.iter().filter(|member| !member.is_ready()).count() {
        0 => Ok(()),
        count => Err(Failure::error(format!("{count} of the members cannot switch"))),
    }
}

async fn switch(client: &Client, wanted: MemberProgram, force: bool) -> Result<(), Failure> {
    // The first look keeps the roll call from writing to a cluster that cannot switch.
    let cluster = repeated(async || Cluster::read(client).await).await?;
    switching_members(&cluster, wanted, force)?;
    let cluster = call_the_roll(client, cluster.keys).await?;
    let expected = switching_members(&cluster, wanted, force)?;
    let value = wanted.order().into();
    let order = pb::PutRequest { key: cluster.keys.order().into(), value, ..Default::default() };
    repeated(async || client.call(&PUT, &order).await).await?;
    client.expect_failovers();
    let cluster = await_switch(client, wanted, &expected).await?;
    let switched = cluster.members.iter().filter(|member| member.runs(wanted)).count();
    print(format!("{switched} of {} members run {wanted}\n", cluster.members.len()))
}

/// The ids of the members that run `wanted` or are ready for it. Fails if these are too few.
fn switching_members(
    cluster: &Cluster,
    wanted: MemberProgram,
    force: bool,
) -> Result<Vec<u64>, Failure> {
    let can_switch = |member: &&Member| member.is_ready() || member.runs(wanted);
    let switching: Vec<&Member> = cluster.members.iter().filter(can_switch).collect();
    let voters = cluster.members.iter().filter(|member| member.is_voter).count();
    let has_majority = switching.iter().filter(|member| member.is_voter).count() > voters / 2;
    if switching.len() == cluster.members.len() || force && has_majority {
        return Ok(switching.iter().map(|member| member.id).collect());
    }
    print(cluster.describe())?;
    Err(Failure::error(match has_majority {
        true => {
            "not all members are ready, so nothing was changed. With --force, the others switch without them"
        }
        false => "no majority of the members is ready, so nothing was changed",
    }))
}

/// Reads the cluster without the reports of members that have just stopped, which stay until their leases expire.
async fn call_the_roll(client: &Client, keys: TakeoverKeys) -> Result<Cluster, Failure> {
    let call = pb::PutRequest { key: keys.roll_call().into(), ..Default::default() };
    let put = repeated(async || client.call(&PUT, &call).await).await?;
    let revision = put.header.unwrap_or_default().revision;
    let deadline = Instant::now() + ROLL_CALL_MAX;
    loop {
        tokio::time::sleep(PAUSE).await;
        let mut cluster = repeated(async || Cluster::read(client).await).await?;
        let reports = cluster.members.iter_mut().map(|member| &mut member.report);
        let silent =
            reports.filter_map(|report| report.take_if(|it| it.roll_call < revision)).count();
        if silent == 0 || Instant::now() >= deadline {
            return Ok(cluster);
        }
    }
}

/// Repeats a step after transient errors, such as those of an election. The step must be safe to repeat.
async fn repeated<T>(step: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 1..ATTEMPTS_MAX {
        match step().await {
            Err(failure) if failure.is_transient() => tokio::time::sleep(PAUSE).await,
            done => return done,
        }
    }
    step().await
}

/// Waits until the members with the ids in `expected` run `wanted`.
async fn await_switch(
    client: &Client,
    wanted: MemberProgram,
    expected: &[u64],
) -> Result<Cluster, Failure> {
    let mut served_at = Instant::now();
    let mut changed_at = Instant::now();
    let mut missing_before = expected.len();
    let mut is_reported = false;
    loop {
        tokio::time::sleep(PAUSE).await;
        let cluster = match Cluster::read(client).await {
            Ok(cluster) => cluster,
            Err(failure) if served_at.elapsed() >= SILENCE_MAX => return Err(failure),
            Err(_) => {
                // The other program does not know this connection's token.
                client.disconnect();
                changed_at = Instant::now();
                continue;
            }
        };
        served_at = Instant::now();
        if cluster.order != Some(wanted) {
            print(cluster.describe())?;
            return Err(Failure::error(
                "the order was withdrawn, because no majority has confirmed it, or replaced",
            ));
        }
        let is_missing = |member: &&Member| expected.contains(&member.id) && !member.runs(wanted);
        let names: Vec<&str> =
            cluster.members.iter().filter(is_missing).map(|it| &*it.name).collect();
        let missing = names.len();
        if missing == 0 {
            return Ok(cluster);
        }
        if std::mem::replace(&mut missing_before, missing) != missing {
            changed_at = Instant::now();
            is_reported = false;
        }
        if !is_reported && changed_at.elapsed() >= REPORT_AFTER {
            is_reported = true;
            eprintln!(
                "waiting: the order is given, and these members do not run {wanted} yet: {}",
                names.join(", ")
            );
        }
        if changed_at.elapsed() >= STANDSTILL_MAX {
            print(cluster.describe())?;
            return Err(Failure::error(format!(
                "{missing} of the members do not run {wanted} yet. They switch when they are ready, unless you order otherwise"
            )));
        }
    }
}

struct Cluster {
    keys: TakeoverKeys,
    order: Option<MemberProgram>,
    members: Vec<Member>,
}

struct Member {
    id: u64,
    name: String,
    is_voter: bool,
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
        let list = client.call(&MEMBER_LIST, &pb::MemberListRequest::default()).await?;
        let keys = TakeoverKeys(ClusterId(list.header.unwrap_or_default().cluster_id));
        let [key, range_end] = keys.range().map(Into::into);
        let range =
            client.call(&RANGE, &pb::RangeRequest { key, range_end, ..Default::default() }).await?;
        let value = |key: String| range.kvs.iter().find(|it| it.key == key).map(|it| &it.value);
        let member = |member: pb::Member| {
            let id = MemberId(member.id);
            Member {
                id: member.id,
                name: if member.name.is_empty() { id.to_string() } else { member.name },
                is_voter: !member.is_learner,
                report: value(keys.report(id)).and_then(|it| serde_json::from_slice(it).ok()),
            }
        };
        let mut members: Vec<Member> = list.members.into_iter().map(member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self {
            keys,
            order: value(keys.order()).and_then(|it| MemberProgram::of_order(it)),
            members,
        })
    }

    fn describe(&self) -> String {
        let mut text = String::new();
        for Member { name, report, .. } in &self.members {
            let Some(report) = report else {
                writeln!(text, "{name}: no report\n  {NO_REPORT}").ok();
                continue;
            };
            let state = if report.is_ready() { "ready" } else { "not ready" };
            writeln!(text, "{name}: runs {} {}, {state}", report.runs, report.version).ok();
            for check in &report.checks {
                let outcome = if check.has_passed { "ok" } else { "FAILED" };
                writeln!(text, "  {outcome}: {}: {}", check.name, check.text).ok();
            }
        }
        if let Some(program) = self.order {
            writeln!(text, "The members have the order to run {program}").ok();
        }
        text
    }

    fn json(&self) -> String {
        let member =
            |it: &Member| serde_json::json!({"id": it.id, "name": it.name, "report": it.report});
        let members: Vec<_> = self.members.iter().map(member).collect();
        format!("{}\n", serde_json::json!({"order": self.order, "members": members}))
    }
}
