//! Settings of the proxy, from its flags.

use super::namespace::Namespace;

/// How proxies register in the cluster's keys to appear in `MemberList`: `--resolver-prefix` and
/// `--resolver-ttl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrationSettings {
    /// Prefix of the keys with which proxies register. Not empty.
    pub prefix: String,
    /// TTL of a proxy's registration in seconds, after which a stopped proxy leaves the list of
    /// members.
    pub ttl: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxySettings {
    /// `--max-send-bytes`: size of the largest request that is passed on.
    pub sent_bytes_max: usize,
    /// `--max-recv-bytes`: size of the largest response that is passed on.
    pub received_bytes_max: usize,
    /// `--advertise-client-url`: this proxy's address in its `MemberList` responses. If empty, they
    /// list the cluster's members.
    pub advertised_address: String,
    /// The port of a proxy that listens on all addresses and has no `--advertise-client-url`. No
    /// single address suits all its clients, so `MemberList` returns the one that each has used.
    pub port_on_all_addresses: Option<u16>,
    pub namespace: Namespace,
    /// `None` if no other proxies are listed.
    pub resolver: Option<RegistrationSettings>,
    /// `--experimental-serializable-ordering`: a serializable read never returns an older revision
    /// than earlier responses.
    pub is_read_order_enforced: bool,
}
