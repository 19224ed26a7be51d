//! The flags for sockets, timeouts between members, and host names in HTTP requests.

use std::time::Duration;

use urd_settings::values;

use super::failure::ConfigFailure;
use super::settings::FlagValues;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkConfig {
    /// `--socket-reuse-port`: whether listeners set `SO_REUSEPORT`.
    pub reuses_ports: bool,
    pub peers: PeerTimeouts,
    /// `--host-whitelist`, in which `*` stands for any name.
    pub allowed_hosts: Vec<String>,
}

/// How long a connection to another member may transfer no data. `None` means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTimeouts {
    /// `--raft-read-timeout`: the connection to a member that sends nothing for this long is
    /// closed.
    pub read: Option<Duration>,
    /// `--raft-write-timeout`: the connection to a member that accepts no data for this long is
    /// closed.
    pub write: Option<Duration>,
}

pub(super) fn build(settings: &FlagValues) -> Result<NetworkConfig, ConfigFailure> {
    let timeout = |name| {
        let timeout = settings.read(name, values::duration_or_off)?;
        Ok::<_, ConfigFailure>(Some(timeout).filter(|timeout| !timeout.is_zero()))
    };
    Ok(NetworkConfig {
        reuses_ports: settings.read("socket-reuse-port", values::boolean)?,
        peers: PeerTimeouts {
            read: timeout("raft-read-timeout")?,
            write: timeout("raft-write-timeout")?,
        },
        allowed_hosts: values::list(settings.text("host-whitelist")),
    })
}
