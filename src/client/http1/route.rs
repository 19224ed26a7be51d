//! Decides how the server of a URL is reached: directly, or through the tunnel of an HTTP proxy.

use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::timeout;

use super::session::{HttpRequest, HttpSession};
use crate::connect::{Connector, Encryption, ServerAddress, Socket};

/// An error that is only shown to the user.
pub type HttpCause = Box<dyn std::error::Error + Send + Sync>;

/// An HTTP server, and the proxy through which it is reached, if any.
pub struct Route {
    pub(super) server: Connector,
    /// The proxy, and the encoded `CONNECT` request that asks it for a tunnel to the server.
    proxy: Option<(Connector, Vec<u8>)>,
}

impl Route {
    pub fn direct(server: Connector) -> Route {
        Route { server, proxy: None }
    }

    /// The route to an `http://` or `https://` URL. `proxy` and `no_proxy` have the forms of
    /// `HTTPS_PROXY` and `NO_PROXY`, and may be empty. `tls_config` is called only if the server or
    /// the proxy uses TLS.
    pub fn to(
        url: &str,
        proxy: &str,
        no_proxy: &str,
        tls_config: impl Fn() -> Result<ClientConfig, HttpCause>,
    ) -> Result<Route, HttpCause> {
        let connector_for = |url: &Uri| {
            let authority = url.authority().ok_or("the URL has no host")?;
            let mut encryption = None;
            if url.scheme_str() == Some("https") {
                let name =
                    ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned())?;
                encryption = Some(Encryption { config: Arc::new(tls_config()?), name });
            }
            Ok::<_, HttpCause>(Connector::new(
                ServerAddress::Tcp(authority.to_string()),
                encryption,
            ))
        };
        let url = url.parse()?;
        let mut route = Route::direct(connector_for(&url)?);
        if let Some(proxy) = proxy_for(&url, proxy, no_proxy) {
            let request = connect_request(&proxy, &route.server.host_and_port())?;
            route.proxy = Some((connector_for(proxy.uri())?, request));
        }
        Ok(route)
    }

    /// Opens a socket or a tunnel to the server. Each address of a host, and the proxy's response,
    /// may take `step_timeout`.
    pub(super) async fn open(&self, step_timeout: Duration) -> io::Result<Socket> {
        let Some((proxy, connect_request)) = &self.proxy else {
            return self.server.open_socket(step_timeout).await;
        };
        let opening = async {
            let socket = proxy.open_socket(step_timeout).await?;
            let tunneling = async {
                HttpSession::new(proxy.handshake(socket).await?).into_tunnel(connect_request).await
            };
            timeout(step_timeout, tunneling).await?.map(Socket::tunnel)
        };
        opening.await.map_err(|it| io::Error::other(format!("proxy {}: {it}", proxy.authority())))
    }
}

/// An unencrypted HTTP proxy, and the request that asks it for a tunnel. It is for callers that
/// open their own sockets.
#[derive(Clone)]
pub struct Tunnel {
    pub proxy_host: String,
    pub proxy_port: u16,
    pub request: Vec<u8>,
}

impl Tunnel {
    /// The tunnel to `server`, a `host:port`. `None` if `no_proxy` exempts the server, or `proxy`
    /// is not an `http://` URL.
    pub fn to(server: &str, proxy: &str, no_proxy: &str) -> Option<Self> {
        if proxy.split_once("://").is_some_and(|(scheme, _)| scheme != "http") {
            warn_of_unusable_proxy();
            return None;
        }
        let proxy = proxy_for(&format!("http://{server}").parse().ok()?, proxy, no_proxy)?;
        Some(Self {
            proxy_host: proxy.uri().host()?.trim_matches(['[', ']']).to_owned(),
            proxy_port: proxy.uri().port_u16().unwrap_or(80),
            request: connect_request(&proxy, server).ok()?,
        })
    }
}

/// `server`, a `host:port`, is both the request's target and its `Host`.
fn connect_request(proxy: &Intercept, server: &str) -> Result<Vec<u8>, HttpCause> {
    let mut request = HttpRequest::new("CONNECT", server);
    if let Some(login) = proxy.basic_auth() {
        request.headers.push(("Proxy-Authorization", login.to_str()?.to_owned()));
    }
    Ok(request.encode(server)?)
}

fn proxy_for(url: &Uri, proxy: &str, no_proxy: &str) -> Option<Intercept> {
    let host = url.host()?.to_lowercase();
    // `Matcher` knows the domains and networks in `NO_PROXY`, but not patterns such as
    // `*.example.com`, `10.*` and `10.`.
    let is_excepted = no_proxy.to_lowercase().split(',').map(str::trim).any(|pattern| {
        pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
            || pattern.ends_with(['*', '.']) && host.starts_with(pattern.trim_end_matches('*'))
    });
    if is_excepted || proxy.is_empty() {
        return None;
    }
    let match_proxy = |excepted: &str| {
        Matcher::builder().all(escape_login(proxy)).no(excepted).build().intercept(url)
    };
    // Match without exceptions first, to tell an unusable proxy URL from a host that is excepted.
    if !match_proxy("").is_some_and(|it| matches!(it.uri().scheme_str(), Some("http" | "https"))) {
        warn_of_unusable_proxy();
        return None;
    }
    match_proxy(no_proxy)
}

fn warn_of_unusable_proxy() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::warn!("the proxy in the environment is not used: write it like http://host:3128");
    });
}

/// Percent-encodes the user and password in a proxy's URL. Otherwise a part of a password could be
/// parsed as the host, and so be logged. Existing escapes stay.
fn escape_login(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let Some((login, address)) = rest.rsplit_once('@') else { return url.to_owned() };
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"%:".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    format!("{scheme}://{}@{address}", String::from_iter(login.bytes().map(escape)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_password_becomes_the_host() {
        for proxy in ["http://a:b/c@d#@p:1/", "a:b/c@d#@p:1", "http://a:b%2Fc%40d%23@p:1"] {
            let found = proxy_for(&Uri::from_static("http://s3"), proxy, "").unwrap();
            assert_eq!(found.uri(), "http://p:1/");
            assert_eq!(found.basic_auth().unwrap(), "Basic YTpiL2NAZCM=");
        }
    }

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
            ("http://10.1.2.3:9000", "p:1", "10.*", true),
            ("http://10.1.2.3:9000", "p:1", "10.1.", true),
            ("http://10.1.2.3:9000", "p:1", "10.2.*,*.4", false),
            ("http://[::1]:9000", "p:1", "*", true),
        ] {
            let found = proxy_for(&url.parse().unwrap(), proxy, exceptions);
            assert_eq!(found.is_none(), is_direct, "{url} {proxy} {exceptions}");
        }
    }
}
