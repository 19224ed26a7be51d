//! Blocking HTTP/1.1 requests with [`urd_client::http1`], and the escapes of paths and forms.

use std::io;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use urd_client::connect::Connector;
pub use urd_client::http1::{HttpAgent, HttpAnswer, HttpClientError, HttpRequest, Timeouts};
use urd_client::http1::{HttpCause, HttpLimits, Route};

use crate::target::EndpointTarget;
use crate::tls::{ClientTls, first_cause};

/// Timeouts of `get`, which serves auxiliary requests such as `/health` and `/metrics`.
const GET_TIMEOUTS: Timeouts =
    Timeouts { connect: Duration::from_secs(2), response: Duration::from_secs(5) };

/// All of ASCII except the unreserved characters of URLs.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED
    .remove(b'/')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// `GET path` at an endpoint with or without a scheme.
pub fn get(endpoint: &str, tls: &ClientTls, path: &str) -> Result<HttpAnswer, HttpClientError> {
    send(endpoint, tls, HttpRequest::new("GET", path), GET_TIMEOUTS)
}

/// Sends a request with the tools' `User-Agent`, and reads the whole response. An error's text is
/// just its cause, such as `connection refused`, for use within a longer message.
pub fn send(
    endpoint: &str,
    tls: &ClientTls,
    mut request: HttpRequest,
    timeouts: Timeouts,
) -> Result<HttpAnswer, HttpClientError> {
    request.headers.push(("User-Agent", "urd-tools".to_owned()));
    request.headers.push(("Connection", "close".to_owned()));
    agent(endpoint, tls, timeouts).and_then(|agent| agent.send(request)).map_err(
        |error| match error {
            HttpClientError::NotSent(cause) => {
                HttpClientError::NotSent(io::Error::other(first_cause(&cause)))
            }
            HttpClientError::Broken(cause) => {
                HttpClientError::Broken(io::Error::other(first_cause(&cause)))
            }
        },
    )
}

/// A client that keeps its connection between requests.
pub fn agent(
    endpoint: &str,
    tls: &ClientTls,
    timeouts: Timeouts,
) -> Result<HttpAgent, HttpClientError> {
    let start = || {
        let target: EndpointTarget = endpoint.parse()?;
        let encryption = tls.encryption(&target, &target)?;
        let connector = Connector::new(target.server, encryption);
        Ok::<_, HttpCause>(HttpAgent::start(Route::direct(connector), timeouts, HttpLimits::NONE)?)
    };
    start().map_err(|error| HttpClientError::NotSent(io::Error::other(error.to_string())))
}

/// Percent-encodes the path of a URL. Slashes are kept.
pub fn escape_path(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED_IN_PATH).to_string()
}

/// URL-encodes pairs of names and values, for a query string or a form body.
pub fn form(pairs: &[(&str, String)]) -> String {
    let encode = |text: &str| utf8_percent_encode(text, ESCAPED).to_string().replace("%20", "+");
    let pairs = pairs.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::tls::HTTP_1;

    /// Sends a GET to a server that responds with `response` and closes the connection.
    fn get_from(response: &'static str) -> Result<HttpAnswer, HttpClientError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
            stream.write_all(response.as_bytes()).unwrap();
        });
        get(&address, &ClientTls::none(HTTP_1), "/")
    }

    #[test]
    fn bodies_end_by_length_by_chunks_or_with_the_connection() {
        for response in [
            "HTTP/1.1 201 Created\r\nX-Index: 7\r\nContent-Length: 3\r\n\r\nabc",
            "HTTP/1.1 201 Created\r\nX-Index: 7\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
            "HTTP/1.1 201 Created\r\nX-Index: 7\r\n\r\nabc",
        ] {
            let answer = get_from(response).unwrap();
            assert_eq!((answer.status, &answer.body[..]), (201, &b"abc"[..]), "{response}");
            assert_eq!(answer.header("x-index"), Some("7"));
        }
    }

    #[test]
    fn invalid_responses_leave_the_outcome_open() {
        for (response, text) in [
            ("", "the server has closed the connection"),
            ("SSH-2.0\r\n\r\n", "not an HTTP/1.1 response"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", "the response's end is missing"),
        ] {
            let error = get_from(response).unwrap_err();
            assert!(matches!(error, HttpClientError::Broken(_)), "{error:?}");
            assert_eq!(error.to_string(), text);
        }
    }

    #[test]
    fn a_silent_server_times_out_also_within_a_runtime() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let timeouts = Timeouts { response: Duration::from_millis(20), ..GET_TIMEOUTS };
        let tls = ClientTls::none(HTTP_1);
        let request = HttpRequest::new("PUT", "/");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let error =
            runtime.block_on(async { send(&address, &tls, request, timeouts) }).unwrap_err();
        assert!(matches!(error, HttpClientError::Broken(_)), "{error:?}");
        assert_eq!(error.to_string(), "timed out");
    }

    #[test]
    fn a_task_of_tokio_can_send_more_requests_than_its_budget_has() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let tls = ClientTls::none(HTTP_1);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let fails = |_| send(&closed, &tls, HttpRequest::new("GET", "/"), GET_TIMEOUTS).is_err();
        assert!(runtime.block_on(async { (0..200).all(fails) }));
    }

    #[test]
    fn paths_and_forms_are_escaped() {
        assert_eq!(escape_path("/v2/keys/a b%/\u{e9}"), "/v2/keys/a%20b%25/%C3%A9");
        assert_eq!(
            form(&[("value", "a b&c=d".to_owned()), ("ttl", "5".to_owned())]),
            "value=a+b%26c%3Dd&ttl=5"
        );
    }
}
