//! A queue in which users take turns, then the connections of each user.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;

/// The user and the connection to which the fair scheduler charges a large read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// The name of the v3 user who sent the request. `None` without an authenticated user, for v2
    /// reads, and for internal work.
    pub user: Option<Arc<str>>,
    /// The id of the client's connection, unique within its shard. 0 for work that has no
    /// connection.
    pub connection: u64,
}

/// A queue in which users take turns, then the connections of each user. Items of one connection
/// stay in their order.
#[derive(Debug)]
pub struct Rounds<T> {
    users: Ring<Option<Arc<str>>, Ring<u64, VecDeque<T>>>,
}

/// Queues that are served round-robin. An empty queue is removed, and rejoins at the end with its
/// next item.
#[derive(Debug)]
struct Ring<K, Q> {
    /// Each queue, with the number of its items.
    queues: HashMap<K, (Q, usize)>,
    turn_order: VecDeque<K>,
}

impl<T> Default for Rounds<T> {
    fn default() -> Self {
        Self { users: Ring::default() }
    }
}

impl<T> Rounds<T> {
    pub fn push(&mut self, share: &Share, item: T) {
        self.users.queue_for_push(&share.user).queue_for_push(&share.connection).push_back(item);
    }

    /// Dequeues the next item in round-robin order: the oldest item of the next user's next
    /// connection.
    pub fn pop(&mut self) -> Option<T> {
        self.users.pop(|connections| connections.pop(VecDeque::pop_front))
    }

    pub fn len(&self) -> usize {
        self.users.queues.values().map(|(_queue, item_count)| item_count).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.users.turn_order.is_empty()
    }
}

impl<K, Q> Default for Ring<K, Q> {
    fn default() -> Self {
        Self { queues: HashMap::new(), turn_order: VecDeque::new() }
    }
}

impl<K: Clone + Eq + Hash, Q: Default> Ring<K, Q> {
    /// The queue of the user or connection `key`, created if missing. Counts an item, so the caller
    /// must push exactly one.
    fn queue_for_push(&mut self, key: &K) -> &mut Q {
        let (queue, len) = self.queues.entry(key.clone()).or_default();
        if *len == 0 {
            self.turn_order.push_back(key.clone());
        }
        *len += 1;
        queue
    }

    /// Takes an item with `pop_item` from the queue whose turn it is. That queue moves to the end
    /// of the order, or is removed if it is now empty.
    fn pop<T>(&mut self, pop_item: impl FnOnce(&mut Q) -> Option<T>) -> Option<T> {
        let key = self.turn_order.pop_front()?;
        let (queue, len) = self.queues.get_mut(&key)?;
        let item = pop_item(queue);
        *len -= 1;
        if *len == 0 {
            self.queues.remove(&key);
        } else {
            self.turn_order.push_back(key);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use urd_base::random::SplitMix64;

    use super::*;

    fn share(user: &str, connection: u64) -> Share {
        let user = (!user.is_empty()).then(|| user.into());
        Share { user, connection }
    }

    fn drained(rounds: &mut Rounds<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| rounds.pop()).collect()
    }

    #[test]
    fn connections_take_turns_and_keep_their_own_order() {
        let mut rounds = Rounds::default();
        for (connection, item) in [(1, "1a"), (1, "1b"), (1, "1c"), (2, "2a"), (3, "3a"), (3, "3b")]
        {
            rounds.push(&share("", connection), item);
        }
        assert_eq!(rounds.len(), 6);
        assert_eq!(drained(&mut rounds), ["1a", "2a", "3a", "1b", "3b", "1c"]);
        assert!(rounds.is_empty());
    }

    #[test]
    fn a_user_gains_nothing_by_more_connections() {
        let mut rounds = Rounds::default();
        for connection in 0..3 {
            rounds.push(&share("many", connection), "many");
        }
        rounds.push(&share("one", 7), "one");
        rounds.push(&share("one", 7), "one");
        assert_eq!(drained(&mut rounds), ["many", "one", "many", "one", "many"]);
    }

    /// Whatever the order of events: items of a connection stay in order, and between two turns of
    /// a connection that always waits, each other connection of its user has one turn at most.
    #[test]
    fn no_connection_overtakes_another_twice() {
        for seed in 0..200 {
            let mut random = SplitMix64::new(seed);
            let mut below = move |bound: u64| random.draw() % bound;
            let mut rounds = Rounds::default();
            let mut waiting: BTreeMap<(u64, u64), VecDeque<usize>> = BTreeMap::new();
            // Turns of others since the last turn of each waiting connection.
            let mut passed: BTreeMap<(u64, u64), BTreeMap<u64, u32>> = BTreeMap::new();
            for nth in 0..300 {
                if below(2) == 0 {
                    let place = (below(3), below(4));
                    rounds.push(&share(&format!("u{}", place.0), place.1), (place, nth));
                    waiting.entry(place).or_default().push_back(nth);
                    continue;
                }
                let Some((place, item)) = rounds.pop() else {
                    assert!(waiting.is_empty(), "seed {seed}");
                    continue;
                };
                let own = waiting.get_mut(&place).unwrap();
                assert_eq!(own.pop_front(), Some(item), "seed {seed}");
                if own.is_empty() {
                    waiting.remove(&place);
                }
                passed.remove(&place);
                let others = waiting.keys().filter(|other| other.0 == place.0 && **other != place);
                for other in others {
                    let turns = passed.entry(*other).or_default().entry(place.1).or_default();
                    *turns += 1;
                    assert!(*turns <= 1, "seed {seed}: {place:?} overtook {other:?}");
                }
                assert_eq!(rounds.len(), waiting.values().map(VecDeque::len).sum::<usize>());
            }
        }
    }
}
