//! The errors of TLS connections, in words. `rustls` prints most of its errors as the names of
//! their types.

use std::{error, fmt, io};

use rustls::{
    AlertDescription, CertificateError, Error, InvalidMessage, OtherError, PeerIncompatible,
};

use super::period::OutOfDate;

/// The start of the text for an alert from the other side. The alert's meaning follows.
pub const ALERT_RECEIVED: &str = "the other side has ended the TLS connection: ";

/// Why a TLS connection has failed. The errors of a [`MaybeTlsStream`](super::MaybeTlsStream)
/// contain it.
#[derive(Debug)]
pub struct TlsFailure(pub Error);

impl TlsFailure {
    /// Finds the TLS failure in `error`, also if an [`io::Error`] wraps it.
    pub fn of<'a>(error: &'a (dyn error::Error + 'static)) -> Option<&'a Self> {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        error.downcast_ref().or_else(|| inner?.downcast_ref())
    }

    /// Whether either side has refused the other's certificate or TLS settings. A server that does not
    /// know our protocol is another program, so its refusal does not count.
    pub fn is_refusal(&self) -> bool {
        match self.0 {
            Error::AlertReceived(alert) => alert != AlertDescription::NoApplicationProtocol,
            Error::InvalidCertificate(_)
            | Error::InvalidCertRevocationList(_)
            | Error::NoCertificatesPresented
            | Error::PeerIncompatible(_) => true,
            _ => false,
        }
    }
}

impl error::Error for TlsFailure {}

impl fmt::Display for TlsFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Error::InvalidCertificate(cause) => f.write_str(&certificate_error_text(cause)),
            Error::NoCertificatesPresented => f.write_str("the other side has sent no certificate"),
            Error::AlertReceived(description) => {
                write!(f, "{ALERT_RECEIVED}{}", alert_text(*description))
            }
            Error::PeerIncompatible(cause) => f.write_str(&incompatibility_text(cause)),
            Error::PeerMisbehaved(cause) => {
                write!(f, "the other side violates the TLS protocol: {}", variant_as_words(cause))
            }
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                f.write_str("the other side does not speak TLS")
            }
            Error::InvalidMessage(cause) => {
                write!(
                    f,
                    "the other side has sent an invalid TLS message: {}",
                    variant_as_words(cause)
                )
            }
            Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
                f.write_str("the other side has sent an unexpected TLS message")
            }
            other => write!(f, "{other}"),
        }
    }
}

/// The text for a certificate that this side has refused.
fn certificate_error_text(cause: &CertificateError) -> String {
    match cause {
        CertificateError::Other(OtherError(violation)) => violation.to_string(),
        CertificateError::UnknownIssuer => {
            "the certificate is signed by an unknown authority, or an intermediate CA is missing"
                .to_owned()
        }
        CertificateError::BadSignature => {
            "the handshake is not signed with the key of the certificate".to_owned()
        }
        CertificateError::Revoked => "the certificate or one of its CAs is revoked".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate {}", OutOfDate::Expired((*not_after).into()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the certificate {}", OutOfDate::NotYetValid((*not_before).into()))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let hosts = match presented.as_slice() {
                [] => {
                    "it has no subject alternative names, and its common name is ignored".to_owned()
                }
                hosts => format!("it is for {}", hosts.join(", ")),
            };
            format!("the certificate is not valid for name {:?}: {hosts}", expected.to_str())
        }
        other => format!("the certificate is invalid: {}", variant_as_words(other)),
    }
}

/// The meaning of a TLS alert that the other side has sent. "It" in the text is that side.
fn alert_text(description: AlertDescription) -> String {
    let text = match description {
        AlertDescription::UnknownCA => "it does not trust the CA of this side's certificate",
        AlertDescription::CertificateRequired => "it requires a certificate",
        AlertDescription::CertificateExpired => {
            "this side's certificate is expired or not yet valid"
        }
        AlertDescription::CertificateRevoked => "this side's certificate is revoked",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "it refuses this side's certificate, and its log has the reason"
        }
        AlertDescription::ProtocolVersion => "there is no TLS version in common",
        AlertDescription::Unknown(number) => return format!("alert {number}"),
        other => return variant_as_words(&other),
    };
    text.to_owned()
}

fn incompatibility_text(cause: &PeerIncompatible) -> String {
    match cause {
        // Clients before TLS 1.2 send no signature algorithms, so this error is reported as a
        // version mismatch.
        PeerIncompatible::SignatureAlgorithmsExtensionRequired
        | PeerIncompatible::ServerDoesNotSupportTls12Or13
        | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig
        | PeerIncompatible::SupportedVersionsExtensionRequired
        | PeerIncompatible::Tls12NotOffered
        | PeerIncompatible::Tls12NotOfferedOrEnabled => {
            "there is no TLS version in common".to_owned()
        }
        PeerIncompatible::NoKxGroupsInCommon => {
            "there is no key exchange curve in common".to_owned()
        }
        other => format!("the other side is incompatible: {}", variant_as_words(other)),
    }
}

/// Turns the name of a `rustls` enum variant into words: `NoCipherSuitesInCommon` becomes "no
/// cipher suites in common".
fn variant_as_words(variant: &dyn fmt::Debug) -> String {
    let mut words = String::new();
    // Begin as if after a capital letter, so that no space precedes the first word.
    let mut previous = 'A';
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !previous.is_ascii_uppercase() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_of_versions_is_a_refusal_and_another_protocol_is_not() {
        let is_refusal = |alert| TlsFailure(Error::AlertReceived(alert)).is_refusal();
        assert!(
            is_refusal(AlertDescription::ProtocolVersion)
                && is_refusal(AlertDescription::UnknownCA)
        );
        assert!(!is_refusal(AlertDescription::NoApplicationProtocol));
    }
}
