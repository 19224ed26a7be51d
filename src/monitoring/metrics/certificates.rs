//! When the certificates of this process expire.

use urd_client::tls;

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage) {
    let help = "Unix time at which the certificate in a file expires. For a CA file: the issuer of the local certificate, or else the last to expire.";
    page.begin_metric("urd_certificate_expiry_timestamp_seconds", help, "gauge");
    for tls::CertificateExpiry { purpose, path, time } in tls::expiries() {
        page.series(&[("file", &path.display()), ("purpose", &purpose)], time.0);
    }
}
