//! Compares a member's converted data with the other members' until they are confirmed.

use std::cmp::Ordering;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use urd_api::node::{StateAccess, linearizable};
use urd_base::ids::{Index, MemberId, Revision};
use urd_proto::etcdserverpb::AlarmType;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_runtime as runtime;
use urd_shard::ServerShard;
use urd_start::comparison::contents;
use urd_start::comparison::verdict::{DataSummary, Testimony, Verdict, judge};
use urd_start::data_dir::DataDirError;
use urd_store::View;

use super::statement::{self, Statement, StatementRequest};
use crate::tasks::hashes::comparer::Comparer;
use crate::tasks::hashes::corruption::{request_replacement, set_corrupt_alarm};
use crate::tasks::member_reports;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Each round makes the members read all keys, so the pause doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A startup that waits for the comparison goes on after this many rounds without a result.
const STARTUP_ROUNDS_MAX: u32 = 4;

struct Check {
    shard: Rc<ServerShard>,
    comparer: Comparer,
    /// The entry and the revision at which this process caught up. They cover all of etcd's writes.
    caught_up: (Index, Revision),
    /// An operator has disarmed the alarm, so this process does not raise it again.
    is_overruled: bool,
    /// The highest minimum TTL of the members that have responded so far.
    ttl_floor: i64,
}

/// The result of one comparison.
struct Round {
    own: DataSummary,
    /// This member first.
    heard: Vec<Testimony>,
    voter_count: usize,
    /// Whether the summaries cover all converted data.
    is_complete: bool,
}

pub async fn run(shard: Rc<ServerShard>, comparer: Comparer) {
    let state = Rc::clone(&comparer.conversion);
    if !state.is_unconfirmed() {
        return;
    }
    let has_caught_up = || shard.published().serving.has_caught_up();
    while !has_caught_up() {
        runtime::sleep(CATCH_UP_POLL_INTERVAL).await;
    }
    let caught_up = {
        let view = &shard.published().view;
        (view.applied(), view.revision())
    };
    let ttl_floor = shard.host().shared.limits.lease_ttl_min;
    let mut check = Check { shard, comparer, caught_up, is_overruled: false, ttl_floor };
    let mut pause = POLL_INTERVAL;
    for round_number in 1_u32.. {
        let circumstances = check.circumstances();
        let verdict = check.compare_and_act().await.unwrap_or_else(|error| {
            tracing::warn!("cannot record the comparison of the converted data: {error}");
            None
        });
        if verdict == Some(Verdict::Outvoted) {
            return check.comparer.restarter.stop_to_replace_data();
        }
        if verdict.is_some() || round_number >= STARTUP_ROUNDS_MAX {
            state.has_compared.set(true);
        }
        if !state.is_unconfirmed() {
            return;
        }
        let next_round_at = Instant::now() + pause;
        pause = PAUSE_MAX.min(2 * pause);
        while Instant::now() < next_round_at {
            runtime::sleep(POLL_INTERVAL).await;
            if check.circumstances() != circumstances {
                pause = POLL_INTERVAL;
                break;
            }
        }
    }
}

impl Check {
    fn view(&self) -> View {
        self.shard.published().view.clone()
    }

    /// The connections and the alarms. A change of either can change the verdict.
    fn circumstances(&self) -> (Vec<Option<Instant>>, usize) {
        let view = self.view();
        let members = view.members().iter().map(|member| MemberId(member.id));
        let connections = members.map(|member| self.comparer.transport.connected_since(member));
        (connections.collect(), view.alarms(AlarmType::Corrupt).len())
    }

    /// `None` if too little could be compared.
    async fn compare_and_act(&mut self) -> Result<Option<Verdict>, DataDirError> {
        let state = Rc::clone(&self.comparer.conversion);
        let own_id = self.comparer.own_id;
        let has_raised_alarm =
            || state.record().unconfirmed().is_some_and(|it| it.has_raised_alarm);
        let alarms = self.view().alarms(AlarmType::Corrupt);
        if has_raised_alarm() && alarms.iter().all(|alarm| alarm.member_id != own_id.0) {
            // Whoever disarms the alarm gives up the data that a snapshot has replaced.
            self.is_overruled = true;
            state.update(|it| (it.has_raised_alarm, it.had_other_data) = (false, false)).await?;
        }
        let Some(round) = self.compare().await else { return Ok(None) };
        let verdict = judge(round.own, &round.heard, round.voter_count);
        match verdict {
            Verdict::Confirmed | Verdict::Open if !round.is_complete => return Ok(None),
            Verdict::Confirmed => {
                // This reaches members that have joined with a copy of the minority's data.
                for other in round.heard.iter().filter(|it| it.data != round.own && !it.is_witness)
                {
                    request_replacement(&self.comparer, other.member).await;
                }
                if !has_raised_alarm()
                    || set_corrupt_alarm(&self.shard, own_id, AlarmAction::Deactivate).await
                {
                    state.confirm().await?;
                    tracing::info!("confirmed the data that were converted from etcd");
                }
            }
            Verdict::Disputed if !has_raised_alarm() && !self.is_overruled => {
                let members: Vec<_> = round.heard.iter().map(Testimony::to_string).collect();
                tracing::error!(
                    "etcd's members had different data, and no majority of independent copies \
                     agrees: raising the CORRUPT alarm. Start any missing members, and see \
                     docs/migrating/other-ways.md#if-etcds-members-differed. {}",
                    members.join("; ")
                );
                if set_corrupt_alarm(&self.shard, own_id, AlarmAction::Activate).await {
                    state.update(|it| it.has_raised_alarm = true).await?;
                }
            }
            Verdict::Disputed | Verdict::Outvoted | Verdict::Open => {}
        }
        Ok(Some(verdict))
    }

    async fn compare(&mut self) -> Option<Round> {
        let Comparer { own_id, conversion, transport, request_timeout, .. } = &self.comparer;
        let (granted_until, caught_up_revision) = self.caught_up;
        let view = self.view();
        let members = view.members().clone();
        let voter_count = members.voters().count();
        // The keys come first, so that a member that installs a snapshot meanwhile is no witness.
        let (compared, hashes) = if members.len() > 1 {
            let compared = self.revision_of_majority(&view).await?;
            (compared, self.comparer.poll(&view, compared).await?.hashes)
        } else {
            (caught_up_revision, Vec::new())
        };
        drop(view);

        // Leases and users have no history, and the members apply entries at different times. So
        // this member looks at its own before and after the others do.
        let shared = &self.shard.host().shared;
        let (granted_until, ttl_floor) = (granted_until.0, self.ttl_floor);
        let mut request = StatementRequest { applied: 0, granted_until, ttl_floor };
        let before = Statement::of(shared, self.view(), request, conversion).await?;
        request.applied = before.applied;
        let others = members.iter().map(|it| MemberId(it.id)).filter(|member| member != own_id);
        let mut statements = join_all(others.map(async |member| {
            (member, statement::request(transport, member, request, *request_timeout).await)
        }))
        .await;
        linearizable(&self.shard).await.ok()?;
        let mut after = Statement::of(shared, self.view(), request, conversion).await?;
        let are_tables_comparable = before.tables == after.tables || statements.is_empty();
        let responses = || statements.iter().filter_map(|(_, statement)| statement.as_ref());
        self.ttl_floor = responses().map(|it| it.ttl_min).fold(ttl_floor, i64::max);
        if self.ttl_floor > ttl_floor {
            return None;
        }
        let passwords: Vec<_> = responses().chain([&after]).map(|it| &it.passwords[..]).collect();
        let disputed = contents::disputed_passwords(&passwords);
        for statement in statements.iter_mut().filter_map(|(_, it)| it.as_mut()).chain([&mut after])
        {
            statement.tables =
                contents::with_passwords(statement.tables, &statement.passwords, &disputed);
        }

        let keys_of = |member| hashes.iter().find(|(id, _)| *id == member).map(|(_, hash)| *hash);
        let own =
            DataSummary { keys: keys_of(*own_id), revision: Ordering::Equal, tables: after.tables };
        let testimony = |(member, statement): (MemberId, Option<Statement>)| {
            let mut data = DataSummary { keys: keys_of(member), ..own };
            let statement = statement.as_ref().filter(|it| it.applied <= after.applied);
            if let Some(&Statement { revision, tables, .. }) = statement {
                data.revision = revision.cmp(&revision.max(before.revision).min(after.revision));
                data.tables = if are_tables_comparable { tables } else { own.tables };
            }
            // A member that has sent only one of the two answers can show a difference, but cannot
            // confirm anything.
            let differs = data != DataSummary { keys: data.keys.and(own.keys), ..own };
            let is_whole = statement.is_some() && data.keys.is_some() || member == *own_id;
            (differs || is_whole).then(|| Testimony {
                member,
                is_voter: !members.is_learner(member),
                is_witness: statement.is_some_and(|it| it.is_witness),
                had_other_data: statement.is_some_and(|it| it.had_other_data),
                data,
            })
        };
        let all = [(*own_id, Some(after.clone()))].into_iter().chain(statements);
        Some(Round {
            own,
            heard: all.filter_map(testimony).collect(),
            voter_count,
            is_complete: are_tables_comparable && compared >= caught_up_revision,
        })
    }

    /// The newest revision that both `view` and a majority of the voters have. A member with a
    /// write too many is always ahead of the others.
    async fn revision_of_majority(&self, view: &View) -> Option<Revision> {
        let Comparer { own_id, transport, .. } = &self.comparer;
        let mut revisions = Vec::new();
        for voter in view.members().voter_ids() {
            if voter == *own_id {
                revisions.push(view.revision());
            } else if let Ok(report) = member_reports::request(transport, voter).await {
                revisions.push(Revision(report.revision));
            }
        }
        revisions.sort_unstable();
        let of_majority = revisions.into_iter().rev().nth(view.members().voters().count() / 2)?;
        Some(of_majority.min(view.revision()))
    }
}
