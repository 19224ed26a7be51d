//! One HTTP server with AWS' form of errors: S3, or STS.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, NaiveDateTime, Utc};
use http::{StatusCode, Uri};
use urd_archive_settings::Variables;
use urd_client::http1::{
    HttpAgent, HttpAnswer, HttpCause, HttpLimits, HttpRequest, Route, Timeouts,
};
use urd_client::tls::web_tls_config;
use urd_settings::pem;

use super::retry::{FailedAttempt, RETRY_TIME};
use super::xml::{self, ErrorDetails, ErrorRoot, Text, WrappedError};

const TIMEOUTS: Timeouts = Timeouts { connect: Duration::from_secs(5), response: RETRY_TIME };
const LIMITS: HttpLimits = HttpLimits { time: Duration::from_secs(120), response_bytes: 64 << 20 };
const PROXY_VARIABLES: [&str; 6] =
    ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
/// Most characters that an error quotes of a server's text.
const QUOTED_CHARS_MAX: usize = 300;
/// The forms of a date in HTTP (RFC 9110, 5.6.7).
const DATE_FORMS: [&str; 3] =
    ["%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"];

#[derive(Clone)]
pub(super) struct BucketServer {
    /// Scheme, host and port, for error messages.
    origin: String,
    agent: HttpAgent,
}

impl BucketServer {
    /// The server of `url`, with the proxy and the CAs that `variables` name. The first request
    /// connects.
    pub(super) fn at(url: &str, variables: &Variables) -> Result<Self, HttpCause> {
        let parsed: Uri = url.parse()?;
        let scheme = parsed.scheme_str().filter(|scheme| ["http", "https"].contains(scheme));
        let scheme = scheme.ok_or("the URL must begin with https:// or http://")?;
        let authority = parsed.authority().ok_or("the URL has no host")?;
        if authority.as_str().contains('@') {
            return Err("the URL must not have a user or a password".into());
        }
        let proxy = variables.first(&PROXY_VARIABLES).unwrap_or_default();
        let no_proxy = variables.first(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
        // The CAs are read only if the server or the proxy uses TLS.
        let route =
            Route::to(url, proxy, no_proxy, || Ok(web_tls_config(&ca_certificates(variables)?)?))?;
        let agent = HttpAgent::start(route, TIMEOUTS, LIMITS)?;
        Ok(Self { origin: format!("{scheme}://{authority}"), agent })
    }

    /// Sends a request once. Any response is `Ok`, whatever its status. A failure to get one is
    /// transient.
    pub(super) fn send(
        &self,
        method: &'static str,
        url: &str,
        header: Option<(&'static str, String)>,
        body: Bytes,
    ) -> Result<HttpAnswer, FailedAttempt> {
        let exchange = || {
            let url = url.parse::<Uri>()?;
            let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
            let path = format!("{}{query}", url.path());
            let mut headers = vec![("user-agent", "urd".to_owned())];
            headers.extend(header);
            Ok::<_, HttpCause>(self.agent.send(HttpRequest { method, path, headers, body })?)
        };
        exchange().map_err(|cause| FailedAttempt::transient(format!("{}: {cause}", self.origin)))
    }

    /// The error that `answer` reports, if any. S3 may report one in the body of a response with
    /// the status 200.
    pub(super) fn refusal(&self, answer: &HttpAnswer) -> Option<FailedAttempt> {
        let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
        if status.is_success() && xml::parse::<ErrorRoot>(&answer.body).is_err() {
            return None;
        }
        let error: ErrorDetails = match xml::parse(&answer.body) {
            Ok(WrappedError { error }) => error,
            Err(_) => xml::parse(&answer.body).unwrap_or_default(),
        };
        let shortened = |text: &Text| -> String {
            text.value().unwrap_or_default().chars().take(QUOTED_CHARS_MAX).collect()
        };
        let code = shortened(&error.code);
        let reason =
            format!("{} responds {status}: {code} {}", self.origin, shortened(&error.message));
        let retry_after = retry_after(answer);
        let is_transient = status.is_success()
            || status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
            || retry_after.is_some();
        Some(FailedAttempt { code, is_transient, retry_after, ..FailedAttempt::permanent(reason) })
    }

    /// The error text for a successful response that lacks what it must have.
    pub(super) fn invalid_response(&self, what: &str) -> String {
        format!("the response of {} is invalid: {what}", self.origin)
    }
}

/// The server's time when it has sent `answer`, or else this machine's. A time in the response is
/// relative to that clock.
pub(super) fn server_time(answer: &HttpAnswer) -> DateTime<Utc> {
    answer.header("date").and_then(parse_http_date).unwrap_or_else(Utc::now)
}

fn parse_http_date(text: &str) -> Option<DateTime<Utc>> {
    let parsed = DATE_FORMS.iter().find_map(|form| NaiveDateTime::parse_from_str(text, form).ok());
    Some(parsed?.and_utc())
}

/// `Retry-After` is either a number of seconds, or a date by the server's clock.
fn retry_after(answer: &HttpAnswer) -> Option<Duration> {
    let text = answer.header("retry-after")?;
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => (parse_http_date(text)? - server_time(answer)).to_std().ok(),
    }
}

/// The certificates in `AWS_CA_BUNDLE`, or else the system's CAs.
fn ca_certificates(variables: &Variables) -> Result<Vec<Vec<u8>>, String> {
    let Some(path) = variables.get("AWS_CA_BUNDLE") else {
        return Ok(pem::system_authorities());
    };
    let text = fs::read(path).map_err(|error| format!("read AWS_CA_BUNDLE {path}: {error}"))?;
    // OpenSSL also reads the labels `X509 CERTIFICATE` and `TRUSTED CERTIFICATE`.
    let blocks = pem::PemFile::parse(&text).blocks;
    let certificates = blocks.into_iter().filter(|block| block.label.ends_with(pem::CERTIFICATE));
    let encoded_certificates: Vec<_> = certificates.map(|block| block.contents).collect();
    if encoded_certificates.is_empty() {
        return Err(format!("AWS_CA_BUNDLE {path} has no certificate: it must be a PEM file"));
    }
    Ok(encoded_certificates)
}
