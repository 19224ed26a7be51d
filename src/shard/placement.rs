//! Chooses the shard for a new connection.
//!
//! A put on the log shard needs no message between threads, so a few connections are faster there.
//! More connections are spread over all shards. The log shard gets fewer of them, since it also
//! drives raft, the log and the store. From four shards on, it gets only those first few.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use urd_base::limits;

/// While fewer connections than this are open, new ones go to the log shard.
const FEW_CONNECTIONS: usize = 4;

/// Weight of a connection on the log shard, which also runs raft.
const LOG_SHARD_WEIGHT: usize = 5;
const OTHER_SHARD_WEIGHT: usize = 4;

/// The number of open connections of each shard, the log shard's first.
pub struct Placement {
    open_connections: Vec<AtomicUsize>,
}

impl Placement {
    pub fn new(shards: usize) -> Self {
        Self { open_connections: (0..shards).map(|_| AtomicUsize::new(0)).collect() }
    }

    /// Chooses the shard for a new connection, and counts the connection as open on that shard.
    pub fn place(&self) -> usize {
        let counts: Vec<usize> =
            self.open_connections.iter().map(|count| count.load(Relaxed)).collect();
        let shard = choose_shard(&counts);
        self.open_connections[shard].fetch_add(1, Relaxed);
        shard
    }

    /// Counts the end of a connection on `shard`.
    pub fn release(&self, shard: usize) {
        let open = self.open_connections[shard].fetch_sub(1, Relaxed);
        assert!(open > 0, "invariant: a connection ends on the shard on which it was placed");
    }
}

fn choose_shard(open_connections: &[usize]) -> usize {
    if open_connections.iter().sum::<usize>() < FEW_CONNECTIONS {
        return 0;
    }
    let weight = |shard: usize| if shard == 0 { LOG_SHARD_WEIGHT } else { OTHER_SHARD_WEIGHT };
    let first_candidate =
        if limits::is_log_shard_dedicated(open_connections.len()) { 1 } else { 0 };
    open_connections
        .iter()
        .enumerate()
        .skip(first_candidate)
        .min_by_key(|(shard, count)| (*count + 1) * weight(*shard))
        .map_or(0, |(shard, _)| shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_connections_stay_on_the_log_shard() {
        let placement = Placement::new(3);
        for _ in 0..FEW_CONNECTIONS {
            assert_eq!(placement.place(), 0);
        }
        assert_ne!(placement.place(), 0);
    }

    #[test]
    fn a_log_shard_among_many_gets_no_more() {
        let placement = Placement::new(4);
        (0..100).for_each(|_| _ = placement.place());
        assert!(
            placement.open_connections.iter().map(|open| open.load(Relaxed)).eq([4, 32, 32, 32])
        );
    }

    #[test]
    fn many_connections_are_spread() {
        let placement = Placement::new(2);
        for _ in 0..99 {
            placement.place();
        }
        let open = &placement.open_connections;
        assert_eq!(open[0].load(Relaxed) + open[1].load(Relaxed), 99);
        assert!((40..50).contains(&open[0].load(Relaxed)), "{open:?}");
    }
}
