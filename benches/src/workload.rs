//! The loads of `compare` and `regress`, as arguments of the load generator.

use std::time::Duration;

/// Keys have 8 bytes, and values 256 unless a load says otherwise.
const KEY_BYTES: usize = 8;
pub const VALUE_BYTES: u64 = 256;
/// Bounds of a transaction of the load that creates the keys.
const FILL_PUTS: u64 = 100;
const FILL_BYTES: u64 = 1 << 20;
/// The number of compactions during a sustained load of puts.
const COMPACTIONS: u32 = 4;
const FLOOR_CLIENTS_MAX: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Put,
    LinearizableRange,
    SerializableRange,
    /// Ranges of this many keys.
    List(u64),
    /// Puts whose events go to a hundred watchers each.
    Watch,
    /// Puts at half of the rate that the same server reaches without a limit.
    PutAtHalfRate,
    /// The calls of Kubernetes' API servers, with watchers but without lists.
    Kubernetes,
    /// No requests.
    Idle,
    /// New connections, each closed at once.
    Connect,
    /// Puts, while another load generator makes new connections.
    PutBesideConnections,
}

/// Where connections go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectTo {
    Leader,
    /// Distributed over all members.
    All,
}

/// When a load ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// After this number of requests.
    Burst(u64),
    /// After this time. Compactions run meanwhile.
    Lasting(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Also part of file names.
    pub name: &'static str,
    pub operation: Operation,
    pub target: ConnectTo,
    pub conns: u32,
    pub clients: u32,
    /// Requests per second, or 0 for no limit.
    pub rate: u64,
    pub extent: Extent,
    /// The store has this number of keys before the load. Each request has a random one.
    pub keys: u64,
    pub value_bytes: u64,
}

impl Workload {
    /// A burst on all members, with a number of connections and of clients.
    pub const fn new(
        name: &'static str,
        operation: Operation,
        [conns, clients]: [u32; 2],
        total: u64,
    ) -> Workload {
        Workload {
            name,
            operation,
            target: ConnectTo::All,
            conns,
            clients,
            rate: 0,
            extent: Extent::Burst(total),
            keys: 100_000,
            value_bytes: VALUE_BYTES,
        }
    }

    /// The same load with larger values, and as many times fewer keys.
    pub const fn with_values(self, value_bytes: u64) -> Workload {
        Workload { value_bytes, keys: self.keys * self.value_bytes / value_bytes, ..self }
    }

    /// Whether it has one client, which sends as fast as it can.
    pub fn is_lone(&self) -> bool {
        self.clients == 1 && self.rate == 0
    }

    /// Whether [bare members](crate::floor) can run it: puts with few enough clients to give each a
    /// connection.
    pub fn has_floor(&self) -> bool {
        self.operation == Operation::Put && self.clients <= FLOOR_CLIENTS_MAX
    }

    /// `None` for a burst, which has no compactions.
    pub fn compaction_interval(&self) -> Option<Duration> {
        match self.extent {
            Extent::Burst(_) => None,
            Extent::Lasting(time) => Some(time / COMPACTIONS),
        }
    }

    /// The same load on the leader only.
    pub const fn to_leader(self) -> Workload {
        Workload { target: ConnectTo::Leader, ..self }
    }

    pub const fn at_rate(self, rate: u64) -> Workload {
        Workload { rate, ..self }
    }

    /// The same load with a part of its requests or time.
    pub fn divided(self, parts: u32) -> Workload {
        let extent = match self.extent {
            Extent::Burst(total) => Extent::Burst((total / u64::from(parts)).max(1)),
            Extent::Lasting(time) => Extent::Lasting(time / parts),
        };
        Workload { extent, ..self }
    }

    pub fn arguments(&self) -> Vec<String> {
        let keys = format!("--key-size={KEY_BYTES} --key-space-size={}", self.keys);
        let values = format!("--val-size={}", self.value_bytes);
        let compactions = |flag| match self.compaction_interval() {
            None => String::new(),
            Some(interval) => format!("--{flag}={}ms", interval.as_millis()),
        };
        let command = match self.operation {
            Operation::Connect => "connect".into(),
            Operation::LinearizableRange => format!("range {keys} --consistency=l"),
            Operation::SerializableRange => format!("range {keys} --consistency=s"),
            // Nearly all keys lie in this range.
            Operation::List(limit) => format!("range 0 {} --limit={limit}", char::MAX),
            Operation::Watch => format!("watch --streams=10 --watch-per-stream=10 {values}"),
            Operation::Put
            | Operation::PutAtHalfRate
            | Operation::PutBesideConnections
            | Operation::Idle => format!("put {keys} {values} {}", compactions("compact-interval")),
            Operation::Kubernetes => format!(
                "kubernetes --objects=1000 --list-weight=0 {values} {}",
                compactions("compaction-interval")
            ),
        };
        let Workload { conns, clients, rate, .. } = self;
        let of_puts = if self.operation == Operation::Watch { "put-" } else { "" };
        let extent = match self.extent {
            Extent::Burst(total) => format!("--{of_puts}total={total}"),
            Extent::Lasting(time) => format!("--duration={}ms", time.as_millis()),
        };
        let target = if self.target == ConnectTo::Leader { "--target-leader" } else { "" };
        words(&format!(
            "{command} --conns={conns} --clients={clients} --{of_puts}rate={rate} {extent} {target}"
        ))
    }

    /// The load that creates the keys. Transactions do that much faster, but not every server has
    /// them.
    pub fn fill(&self, has_transactions: bool) -> Vec<String> {
        let Workload { keys, value_bytes, .. } = *self;
        let puts = keys.min(FILL_PUTS).min(FILL_BYTES / value_bytes);
        let command = if has_transactions {
            format!("txn-put --clients=32 --txn-ops={puts} --total={}", keys.div_ceil(puts))
        } else {
            format!("put --clients=1000 --sequential-keys --total={keys}")
        };
        words(&format!(
            "{command} --conns=4 --key-size={KEY_BYTES} --val-size={value_bytes} --key-space-size={keys}"
        ))
    }
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gets_have_random_keys_and_lasting_puts_are_compacted() {
        let get = Workload::new("get", Operation::SerializableRange, [2, 3], 100).divided(10);
        let expected = "range --key-size=8 --key-space-size=100000 --consistency=s --conns=2 \
                        --clients=3 --rate=0 --total=10";
        assert_eq!(get.arguments().join(" "), expected);
        let extent = Extent::Lasting(Duration::from_secs(60));
        let put = Workload { operation: Operation::Put, extent, ..get.to_leader() };
        let expected = "--compact-interval=15000ms --conns=2 --clients=3 --rate=0 \
                        --duration=60000ms --target-leader";
        assert!(put.arguments().join(" ").ends_with(expected));
    }
}
