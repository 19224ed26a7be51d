//! Decides how the server of a URL is reached: directly, or through the tunnel of an HTTP proxy.

use std::sync::Arc;

use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::connect::{Connector, Encryption, Proxy, ServerAddress};

/// An error that is only shown to the user.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The connector for an `http://` or `https://` URL. `proxy` and `exceptions` have the forms of `HTTPS_PROXY` and `NO_PROXY`,
/// and may be empty. `tls` is called only if the server or the proxy uses TLS.
pub fn route(
    url: &str,
    proxy: &str,
    exceptions: &str,
    tls: impl Fn() -> Result<ClientConfig, Cause>,
) -> Result<Connector, Cause> {
    let direct = |url: &Uri| {
        let authority = url.authority().ok_or("the URL has no host")?;
        let mut encryption = None;
        if url.scheme_str() == Some("https") {
            let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned())?;
            encryption = Some(Encryption { config: Arc::new(tls()?), name });
        }
        Ok::<_, Cause>(Connector::new(ServerAddress::Tcp(authority.to_string()), encryption))
    };
    let url = url.parse()?;
    let Some(proxy) = proxy_for(&url, proxy, exceptions) else { return direct(&url) };
    let to_proxy = direct(proxy.uri())?;
    let name = to_proxy.authority().to_owned();
    let mut tunnel = Tunnel::new(proxy.uri().clone(), to_proxy);
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Ok(direct(&url)?.through(Proxy { name, tunnel }))
}

fn proxy_for(url: &Uri, proxy: &str, exceptions: &str) -> Option<Intercept> {
    // Rewrite the wildcards of `NO_PROXY`: `Matcher` does not support `*.example.com`, and its `*` omits IP addresses.
    let exceptions = exceptions.split(',').map(|exception| match exception.trim() {
        "*" => "*,0.0.0.0/0,::/0",
        other => other.trim_start_matches('*'),
    });
    let matcher = Matcher::builder().all(proxy).no(Vec::from_iter(exceptions).join(",")).build();
    let proxy = matcher.intercept(url)?;
    if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
        tracing::warn!("the proxy {} is not used: only HTTP proxies are supported", proxy.uri());
        return None;
    }
    Some(proxy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_are_names_domains_and_networks() {
        for (url, proxy, exceptions, is_direct) in [
            ("https://s3.example.com", "", "", true),
            ("https://s3.example.com", "socks5://p:1", "", true),
            ("https://s3.example.com", "p:1", "", false),
            ("https://s3.example.com", "p:1", "ample.com", false),
            ("https://s3.example.com", "p:1", "a, S3.example.com", true),
            ("https://s3.example.com", "p:1", ".example.com", true),
            ("https://s3.example.com", "p:1", "*.example.com", true),
            ("http://10.1.2.3:9000", "p:1", "10.0.0.0/8", true),
            ("http://[::1]:9000", "p:1", "*", true),
        ] {
            let found = proxy_for(&url.parse().unwrap(), proxy, exceptions);
            assert_eq!(found.is_none(), is_direct, "{url} {proxy} {exceptions}");
        }
    }
}
