//! Networks whose links can be cut: a namespace for each member, and one with a bridge between
//! them, the hub.
//!
//! Clients run in the hub. So the machine's own network is not touched, and all addresses are
//! constant. A rule at the receiver cuts one direction of a link.
//!
//! It needs root, `ip` (iproute2) and `nft` (nftables).

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::run;
use crate::member::MemberProcess;

/// Ports in a namespace are always free.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// The namespaces of one cluster, as seen from the hub.
#[derive(Clone, Debug)]
pub struct Network {
    prefix: String,
    members: usize,
}

impl Network {
    /// The namespaces that [`Namespaces::create`] made with this prefix.
    pub fn new(prefix: &str, members: usize) -> Network {
        Network { prefix: prefix.to_owned(), members }
    }

    pub fn members(&self) -> usize {
        self.members
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Configures member `nth`, which does not run yet, to start in its network namespace and to
    /// listen at its address there.
    pub fn place(&self, nth: usize, member: &mut MemberProcess) {
        let address = Self::address(nth);
        member.client = format!("{address}:{CLIENT_PORT}");
        member.peer = format!("{address}:{PEER_PORT}");
        member.wrapper_command =
            ["ip", "netns", "exec", &self.namespace(nth)].map(str::to_owned).into();
    }

    pub fn namespace(&self, nth: usize) -> String {
        format!("{}-{nth}", self.prefix)
    }

    /// The name of the hub's namespace.
    pub fn hub(&self) -> String {
        format!("{}-hub", self.prefix)
    }

    /// Moves the calling thread, and the threads and processes that it starts later, into the hub.
    pub fn enter_hub(&self) -> Result<(), String> {
        let path = Path::new("/run/netns").join(self.hub());
        let hub = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        move_into_link_name_space(hub.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| format!("enter {}: {error}", path.display()))
    }

    /// The address of member `nth` for clients and peers.
    pub fn address(nth: usize) -> String {
        format!("10.99.0.{}", 10 + nth)
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), String> {
        self.drop_packets(&Self::address(from), to)
    }

    /// Cuts both directions of a link.
    pub fn cut_both(&self, one: usize, other: usize) -> Result<(), String> {
        self.cut(one, other)?;
        self.cut(other, one)
    }

    /// Cuts all links of a member to others. Clients still reach it.
    pub fn isolate(&self, nth: usize) -> Result<(), String> {
        let mut others = (0..self.members).filter(|other| *other != nth);
        others.try_for_each(|other| self.cut_both(nth, other))
    }

    /// Drops all packets from other members to `nth`, by one rule.
    pub fn deafen(&self, nth: usize) -> Result<(), String> {
        let members = format!("{}-{}", Self::address(0), Self::address(self.members - 1));
        self.drop_packets(&members, nth)
    }

    /// Makes member `to` drop the packets from `sources`: an address, or a range of addresses.
    fn drop_packets(&self, sources: &str, to: usize) -> Result<(), String> {
        self.nft(to, &["add", "rule", "inet", "urd", "input", "ip", "saddr", sources, "drop"])
    }

    /// Takes a member off the bridge for good, as if its machine were gone.
    pub fn unplug(&self, nth: usize) -> Result<(), String> {
        ip(&["-n", &self.hub(), "link", "set", &format!("member{nth}"), "nomaster"])
    }

    /// Restores all links.
    pub fn heal(&self) -> Result<(), String> {
        let flush = ["flush", "chain", "inet", "urd", "input"];
        (0..self.members).try_for_each(|nth| self.nft(nth, &flush))
    }

    fn nft(&self, nth: usize, arguments: &[&str]) -> Result<(), String> {
        let namespace = self.namespace(nth);
        run(Command::new("ip").args(["netns", "exec", &namespace, "nft"]).args(arguments))?;
        Ok(())
    }
}

/// Namespaces, removed when dropped.
#[derive(Debug)]
pub struct Namespaces {
    network: Network,
}

impl Namespaces {
    /// Creates namespaces named after `kind` and this process's id. First removes those of this
    /// `kind` that killed processes left behind.
    pub fn create(kind: &str, members: usize) -> Result<Namespaces, String> {
        static NETWORKS_CREATED: AtomicU32 = AtomicU32::new(0);
        remove_leftovers(kind);
        let network_number = NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{kind}{}-{network_number}", std::process::id());
        // Created first, so that a failure removes the namespaces made so far.
        let namespaces = Namespaces { network: Network::new(&prefix, members) };
        let network = &namespaces.network;
        let hub = network.hub();
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "set", "lo", "up"])?;
        ip(&["-n", &hub, "link", "add", "bridge", "type", "bridge"])?;
        ip(&["-n", &hub, "address", "add", "10.99.0.1/24", "dev", "bridge"])?;
        ip(&["-n", &hub, "link", "set", "bridge", "up"])?;
        for nth in 0..members {
            let namespace = network.namespace(nth);
            let bridge_port = format!("member{nth}");
            ip(&["netns", "add", &namespace])?;
            ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
            let add_veth_pair =
                ["link", "add", &bridge_port, "type", "veth", "peer", "name", "eth0", "netns"];
            ip(&[&["-n", &hub], &add_veth_pair[..], &[&namespace]].concat())?;
            ip(&["-n", &hub, "link", "set", &bridge_port, "master", "bridge", "up"])?;
            let address = format!("{}/24", Network::address(nth));
            ip(&["-n", &namespace, "address", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
            // An empty nftables chain, to which rules are added later to cut links.
            network.nft(nth, &["add", "table", "inet", "urd"])?;
            let input_hook = "{ type filter hook input priority 0 ; }";
            network.nft(nth, &["add", "chain", "inet", "urd", "input", input_hook])?;
        }
        Ok(namespaces)
    }

    pub fn network(&self) -> &Network {
        &self.network
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        let members = (0..self.network.members).map(|nth| self.network.namespace(nth));
        for namespace in members.chain([self.network.hub()]) {
            // Ignore a failure: the namespace does not exist if `create` has failed before it.
            Command::new("ip").args(["netns", "delete", &namespace]).output().ok();
        }
    }
}

/// Removes the network namespaces of processes that no longer exist. Their names begin with `kind`,
/// the process id and a dash.
fn remove_leftovers(kind: &str) {
    let Ok(entries) = std::fs::read_dir("/run/netns") else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(kind).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            Command::new("ip").args(["netns", "delete", &name]).output().ok();
        }
    }
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    let hint = "apt-get install -y iproute2 nftables";
    run(Command::new("ip").args(arguments)).map_err(|error| format!("{error} ({hint})"))?;
    Ok(())
}
