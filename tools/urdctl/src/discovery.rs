//! Endpoints from SRV records, by etcdctl's rules: `--discovery-srv`, `--discovery-srv-name`,
//! `--insecure-discovery`.

use urd_client::dns::{self, SrvLookup, SrvTarget};
use urd_client::tls::ServerDomain;

/// The service name in the SRV records of the members' client ports.
const SERVICE: &str = "etcd-client";

/// The settings for finding the servers in a domain's SRV records.
#[derive(Clone, Debug)]
pub struct Discovery {
    pub domain: String,
    /// `--discovery-srv-name`, which distinguishes the clusters of a domain. May be empty.
    pub name: String,
    /// `--insecure-discovery`: accept servers without TLS, and certificates that name only the host
    /// in the SRV record. Otherwise certificates must name the domain of `--discovery-srv`, since a
    /// forged SRV record could point to any host.
    pub is_insecure: bool,
}

impl Discovery {
    /// The domain that the servers' certificates must name. `None` with `--insecure-discovery`.
    pub fn server_domain(&self) -> Option<ServerDomain> {
        if self.is_insecure {
            return None;
        }
        Some(ServerDomain { name: self.domain.clone(), is_required: true })
    }

    /// The servers' URLs in the order in which to try them. Blocks for DNS lookups.
    ///
    /// # Errors
    /// No server was found. The error has the reason.
    pub fn endpoints(&self) -> Result<Vec<String>, String> {
        // Look up the SRV records in a separate thread, because the caller's thread may be running
        // tokio's tasks.
        let found = std::thread::scope(|scope| {
            scope.spawn(|| dns::find(SERVICE, &self.name, &self.domain)).join()
        });
        let found = found.map_err(|_| "the lookup in DNS failed".to_owned())?;
        self.usable_endpoints(&found)
    }

    fn usable_endpoints(&self, found: &SrvLookup) -> Result<Vec<String>, String> {
        let (usable, ignored): (Vec<&SrvTarget>, Vec<&SrvTarget>) =
            found.servers.iter().partition(|server| server.is_encrypted || self.is_insecure);
        for server in &ignored {
            eprintln!("ignoring discovered insecure endpoint \"{server}\"");
        }
        if usable.is_empty() {
            let reason = found.reasons();
            return Err(format!(
                "--discovery-srv={} finds no endpoints ({reason}); name them with --endpoints",
                self.domain
            ));
        }
        Ok(usable.iter().map(ToString::to_string).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_without_tls_are_ignored_unless_allowed() {
        let server = |is_encrypted, port| SrvTarget { is_encrypted, host: "a".to_owned(), port };
        let found =
            SrvLookup { servers: vec![server(true, 1), server(false, 2)], missing: Vec::new() };
        let usable_endpoints = |is_insecure, found: &SrvLookup| {
            let domain = "example.com".to_owned();
            let name = String::new();
            Discovery { domain, name, is_insecure }.usable_endpoints(found)
        };
        assert_eq!(usable_endpoints(true, &found).unwrap(), ["https://a:1", "http://a:2"]);
        assert_eq!(usable_endpoints(false, &found).unwrap(), ["https://a:1"]);
        let plain = SrvLookup { servers: vec![server(false, 2)], missing: Vec::new() };
        assert!(
            usable_endpoints(false, &plain)
                .unwrap_err()
                .contains("--discovery-srv=example.com finds no")
        );
    }
}
