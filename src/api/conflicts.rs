//! The members that this one refuses, because they have another history or another disk.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use urd_base::ids::MemberId;
use urd_base::mutex::Mutex;

/// Peers keep reconnecting, so a conflict is over if no handshake has shown it for this long.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Most conflicts that are kept, so that a process at the peer port cannot fill the memory.
const CONFLICTS_MAX: usize = 16;

/// The current conflicts, ordered by member id. All shards share them.
#[derive(Debug, Default)]
pub struct Conflicts(Mutex<BTreeMap<MemberId, Conflict>>);

#[derive(Debug)]
struct Conflict {
    last_refusal: Instant,
    explanation: String,
}

impl Conflicts {
    /// Records a refused handshake.
    pub fn report(&self, peer: MemberId, explanation: &str) {
        let mut conflicts = self.lock_unexpired();
        if conflicts.len() < CONFLICTS_MAX || conflicts.contains_key(&peer) {
            conflicts.insert(
                peer,
                Conflict { last_refusal: Instant::now(), explanation: explanation.to_owned() },
            );
        }
    }

    /// Records a successful handshake.
    pub fn end(&self, peer: MemberId) {
        self.lock_unexpired().remove(&peer);
    }

    pub fn contains(&self, peer: MemberId) -> bool {
        self.lock_unexpired().contains_key(&peer)
    }

    /// The refused peers, each with an explanation for operators.
    pub fn get(&self) -> Vec<(MemberId, String)> {
        self.lock_unexpired()
            .iter()
            .map(|(peer, conflict)| (*peer, conflict.explanation.clone()))
            .collect()
    }

    fn lock_unexpired(&self) -> MutexGuard<'_, BTreeMap<MemberId, Conflict>> {
        let mut conflicts = self.0.lock();
        conflicts.retain(|_, conflict| conflict.last_refusal.elapsed() < FORGET_AFTER);
        conflicts
    }
}
