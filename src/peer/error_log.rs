//! Log lines about failed connections: the cause and remedy of a TLS error, and how often an error
//! is logged.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use rustls::{AlertDescription, CertificateError, Error};
use urd_client::tls::TlsFailure;

/// An error that has not occurred for this long is logged again.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Limits the distinct errors within `FORGET_AFTER`, so that unknown clients cannot fill the log.
const DISTINCT_ERRORS_MAX: usize = 256;

/// Recently logged connection errors. Members reconnect all the time, so a repeated error is logged
/// only once.
#[derive(Default)]
pub(super) struct LoggedErrors {
    last_occurrences: RefCell<HashMap<String, Instant>>,
}

impl LoggedErrors {
    /// Records an error, and returns whether to log it: not if it occurred lately, or if too many
    /// different errors did.
    pub(super) fn should_log(&self, text: &str, now: Instant) -> bool {
        let mut last_occurrences = self.last_occurrences.borrow_mut();
        if let Some(last) = last_occurrences.get_mut(text) {
            return now.duration_since(std::mem::replace(last, now)) > FORGET_AFTER;
        }
        last_occurrences.retain(|_, last| now.duration_since(*last) <= FORGET_AFTER);
        let has_space = last_occurrences.len() < DISTINCT_ERRORS_MAX;
        if has_space {
            last_occurrences.insert(text.to_owned(), now);
        }
        has_space
    }

    pub(super) fn clear(&self) {
        self.last_occurrences.borrow_mut().clear();
    }
}

/// The cause and remedy of a TLS error on a connection to another member. `None` if `error` is not
/// from TLS.
pub(super) fn explain_outgoing(error: &io::Error) -> Option<String> {
    let failure = TlsFailure::of(error)?;
    let remedy = match &failure.0 {
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the other member requires a certificate: set --peer-cert-file and --peer-key-file \
             here"
        }
        Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            "another server listens there: the member's peer URL must have its peer port, and a proxy must offer HTTP/1.1"
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the CA that issued --peer-cert-file here must be in --peer-trusted-ca-file of the other member"
        }
        Error::AlertReceived(_) => "the other member refuses the handshake",
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the CA that issued the other member's certificate must be in --peer-trusted-ca-file here"
        }
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "the other member's certificate must include the host of its peer URL: issue a new \
             one, or change the URL with `member update`"
        }
        Error::InvalidCertificate(_) => "the other member needs another certificate",
        Error::InvalidMessage(_) => {
            "the member does not use TLS: its peer URL has https, but its --listen-peer-urls has \
             http"
        }
        _ => return Some(failure.to_string()),
    };
    Some(format!("{failure} ({remedy})"))
}

/// The cause and remedy of a TLS error on an incoming connection to the peer address. `None` if
/// `error` is not from TLS.
pub(super) fn explain_incoming(error: &io::Error) -> Option<String> {
    let failure = TlsFailure::of(error)?;
    let remedy = match &failure.0 {
        Error::AlertReceived(_) => {
            "the client refuses this member's certificate: its CA file must include the CA that \
             issued --peer-cert-file here, and the certificate must include the host that the \
             client connects to"
        }
        Error::NoCertificatesPresented => {
            "the client has no certificate: a member needs --peer-cert-file and --peer-key-file"
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the CA that issued the client's certificate must be in --peer-trusted-ca-file here"
        }
        Error::InvalidCertificate(_) => "the client needs another certificate",
        _ => return Some(failure.to_string()),
    };
    Some(format!("{failure} ({remedy})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_error_is_logged_once() {
        let logged = LoggedErrors::default();
        let now = Instant::now();
        assert!(logged.should_log("one", now));
        assert!(logged.should_log("two", now));
        assert!(!logged.should_log("one", now));
        assert!(!logged.should_log("two", now));
        logged.clear();
        assert!(logged.should_log("one", now));
        let now = now + 2 * FORGET_AFTER;
        assert!(logged.should_log("one", now));
        let news = (0..2 * DISTINCT_ERRORS_MAX)
            .filter(|number| logged.should_log(&number.to_string(), now));
        assert_eq!(news.count(), DISTINCT_ERRORS_MAX - 1);
    }
}
