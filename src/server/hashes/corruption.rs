//! The leader's comparison of the members' data. A member whose hash of the keys' history differs from a majority's replaces its
//! data. Without such a majority, or if the member's release cannot do that, the leader raises the alarm CORRUPT for it. From
//! then on the cluster refuses writes.
//!
//! As in etcd there are two checks: of the newest revision (`--corrupt-check-time`), and of the last compacted revision
//! (`--compact-hash-check-time`), whose hashes can be compared even if a member lags. A member that does not have the revision
//! yet, or does not respond, is checked again the next time.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use urd_api::node::{Log, State, linearizable};
use urd_base::ids::MemberId;
use urd_config::Config;
use urd_member::peer_request;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use urd_runtime as runtime;
use urd_store::View;
use urd_store::command::Kind;
use urd_system::stop::Stop;

use crate::repair::divergence::{self, Comparer};
use crate::shard::Shard;
use crate::tasks::response_log::log_response;

/// The revision at which a corruption check compares the members' hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Which {
    Newest,
    Compacted,
}

/// Starts the periodic checks of `--corrupt-check-time` and `--compact-hash-check-time`, unless their interval is zero.
pub fn start(comparer: &Comparer, stop: &Stop, config: &Config) {
    let checks = [
        (Which::Newest, config.corrupt_check_time),
        (Which::Compacted, config.compact_hash_check_time),
    ];
    for (which, interval) in checks.into_iter().filter(|(_, interval)| !interval.is_zero()) {
        runtime::spawn_local(run(comparer.clone(), stop.clone(), which, interval)).detach();
    }
}

async fn run(comparer: Comparer, stop: Stop, which: Which, interval: Duration) {
    let shard = &comparer.shard;
    let mut compared = 0;
    loop {
        runtime::sleep(interval).await;
        if shard.published().leader != Some(shard.shared().identity.member)
            || linearizable(shard).await.is_err()
        {
            continue;
        }
        let view = shard.published().view.clone();
        let revision = match which {
            Which::Newest => view.revision().0,
            Which::Compacted => view.compacted().0,
        };
        // Skip a revision that was compared already, since its data cannot change, and a store that was never compacted.
        if revision <= compared {
            continue;
        }
        if compare(&comparer, &stop, &view, revision).await {
            compared = revision;
        }
    }
}

/// Compares the members' hashes at `revision`; one that differs is repaired or flagged CORRUPT. True if all could be compared.
async fn compare(comparer: &Comparer, stop: &Stop, view: &View, revision: i64) -> bool {
    let Comparer { shard, transport, .. } = comparer;
    let Some(poll) = divergence::poll(comparer, view, revision).await else {
        return false;
    };
    let own = shard.shared().identity.member;
    let right = poll.majority.unwrap_or(poll.hashes[0].1);
    let timeout = shard.shared().limits.request_timeout();
    for &(member, _) in poll.hashes.iter().filter(|(_, hash)| *hash != right) {
        let request =
            || transport.request(member, peer_request::Kind::Differs as u8, Bytes::new(), timeout);
        if member == own {
            divergence::replace_own(stop);
        } else if poll.majority.is_some() && request().await.is_ok() {
            tracing::error!(%member, revision, "a member has other data than most, and replaces them");
        } else {
            tracing::error!(
                %member,
                revision,
                "a member holds other data than this one, which leads: raising the alarm CORRUPT"
            );
            raise(shard, member);
        }
    }
    poll.hashes.len() == view.members().len()
}

fn raise(shard: &Rc<Shard>, member: MemberId) {
    let request = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: member.0,
        alarm: AlarmType::Corrupt.into(),
    };
    let reply = log_response("raise the alarm CORRUPT");
    shard.propose(Kind::Alarm, &request.encode_to_vec().into(), reply);
}
