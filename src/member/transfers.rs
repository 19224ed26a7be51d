//! Transfers of leadership that clients request with `MoveLeader`.

use std::time::Instant;

use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use crate::settings::MemberSettings;
use crate::waiters::{MemberDriver, RequestKey};
use crate::world::{ShardResponse, World};

/// The `MoveLeader` requests that wait for their transfer of leadership to complete or time out.
#[derive(Default)]
pub(super) struct Transfers {
    waiting: Vec<Transfer>,
}

struct Transfer {
    begun_at: Instant,
    to: MemberId,
    shard: usize,
    key: RequestKey,
}

impl Transfers {
    /// Responds at once if no transfer is needed or possible.
    pub(super) fn begin(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        shard: usize,
        key: RequestKey,
        to: MemberId,
    ) {
        let outcome = if driver.node().leader() != Some(settings.member) {
            Err(Rejected::NotLeader.into())
        } else if to == settings.member {
            Ok(())
        } else if !driver.node().follower(to).is_some_and(|follower| follower.is_voter) {
            Err(Rejected::BadTransferee.into())
        } else {
            tracing::info!(%to, "transferring leadership");
            driver.transfer_leader(to);
            return self.waiting.push(Transfer { begun_at: world.now(), to, shard, key });
        };
        world.respond(shard, ShardResponse::LeaderMoved { key, outcome });
    }

    pub(super) fn respond(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        leader: Option<MemberId>,
    ) {
        if self.waiting.is_empty() {
            return;
        }
        let now = world.now();
        // raft gives up after an election timeout. If the election has begun by then, slow disks
        // may need longer to finish it.
        let timeout =
            if leader.is_some() { settings.election_timeout } else { settings.request_timeout };
        let is_over = |it: &mut Transfer| leader == Some(it.to) || now >= it.begun_at + timeout;
        for Transfer { to, shard, key, .. } in self.waiting.extract_if(.., is_over) {
            let has_moved = leader == Some(to);
            let outcome =
                if has_moved { Ok(()) } else { Err(Unavailable::TransferTimedOut.into()) };
            world.respond(shard, ShardResponse::LeaderMoved { key, outcome });
        }
    }
}
