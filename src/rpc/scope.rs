//! The services at a listening address. A member can have separate addresses, so that a firewall
//! can restrict some of them.

/// The error text for a client at an address of [`Scope::NotReady`].
pub const NOT_READY_TEXT: &str = "this member is not ready: it reaches no majority, it is catching up, or other members have \
    different data; see its log";

/// Which services a listening address offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `--listen-client-urls`: gRPC and HTTP.
    Clients,
    /// `--listen-client-urls` if `--listen-client-http-urls` names other addresses for HTTP: gRPC
    /// alone.
    Grpc,
    /// `--listen-client-http-urls`: HTTP alone.
    Http,
    /// An address of `--listen-metrics-urls`, which serves metrics and health checks.
    Metrics,
    /// `--listen-peer-urls`: a few HTTP pages for scripts, beside the protocol between members.
    Peers,
    /// An address for clients, while the member is not ready and may never be: the console, metrics
    /// and health checks.
    NotReady,
}

impl Scope {
    pub fn has_grpc(self) -> bool {
        matches!(self, Self::Clients | Self::Grpc)
    }

    /// Whether listeners of this scope serve the JSON gateway, provided that the gateway is
    /// enabled.
    pub fn has_gateway(self) -> bool {
        matches!(self, Self::Clients | Self::Http)
    }

    /// The command-line flag that sets the listening addresses of this scope.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Clients | Self::Grpc | Self::NotReady => "--listen-client-urls",
            Self::Http => "--listen-client-http-urls",
            Self::Metrics => "--listen-metrics-urls",
            Self::Peers => "--listen-peer-urls",
        }
    }
}
