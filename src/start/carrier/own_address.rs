//! Reaches the carrier's own member where it listens. Its advertised URLs need not lead back to
//! it, for example behind a NAT.

use urd_base::url::Url;
use urd_config::{ListenAddress, ListenUrl};
use urd_settings::tls::{self, ServerDomain};

/// The URL at which a process on this host connects to a listener.
pub(super) fn local_url(listener: &ListenUrl) -> Option<Url> {
    match listener.address() {
        ListenAddress::Tcp(address) if address.ip().is_unspecified() => {
            let scheme = if listener.is_encrypted() { "https" } else { "http" };
            Url::parse(&format!("{scheme}://127.0.0.1:{}", address.port())).ok()
        }
        _ => Some(listener.url().clone()),
    }
}

/// Lets a certificate name the host of `advertised`, since it need not name the listening address.
/// If `is_required`, it must.
pub(super) fn expecting_name_of(
    advertised: &[Url],
    is_required: bool,
    mut tls: tls::Settings,
) -> tls::Settings {
    let with_host = advertised.iter().find(|url| url.is_encrypted() && url.port() != 0);
    let domain = with_host.map(|url| ServerDomain { name: url.host().to_owned(), is_required });
    tls.server_domain = tls.server_domain.or(domain);
    tls
}
