//! `gateway`: puts or ranges as JSON over HTTP/1.1, through the server's JSON gateway. Each client keeps its own
//! connection, without TLS.
//!
//! The clients use the sockets of the load's executor and only `httparse`, because hyper's client would take CPU from the server
//! that they measure.

use super::site::{Client, Site, within};
use super::{Running, Scenario};
use crate::args::{Amount, Common};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, ValueEnum};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_tools::grpc::transport::Address;
use urd_tools::runtime::TcpStream;

/// Size of the receive buffer.
const RECEIVE_BYTES: usize = 16 * 1024;
/// Maximum number of headers in a response.
const HEADERS_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Operation {
    Put,
    /// Reads one key
    Range,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GatewayArgs {
    operation: Operation,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Bytes of a value
    #[arg(long, default_value_t = 8)]
    val_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    key_space_size: u64,
}

pub(crate) struct Gateway {
    args: GatewayArgs,
    timeout: Duration,
}

impl Gateway {
    pub(crate) fn new(args: &GatewayArgs, common: &Common) -> Gateway {
        Gateway { args: args.clone(), timeout: common.dial_timeout() }
    }

    /// The request with this number. Keys have 8 bytes.
    fn request(&self, number: u64) -> String {
        let key = STANDARD.encode((number % self.args.key_space_size).to_be_bytes());
        let (path, body) = match self.args.operation {
            Operation::Put => {
                let value = STANDARD.encode(vec![b'v'; self.args.val_size as usize]);
                ("put", format!(r#"{{"key":"{key}","value":"{value}"}}"#))
            }
            Operation::Range => ("range", format!(r#"{{"key":"{key}"}}"#)),
        };
        let length = body.len();
        format!(
            "POST /v3/kv/{path} HTTP/1.1\r\nHost: benchmark\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    }

    async fn connect(&self, site: &Site, client: &Client) -> Result<Connection, String> {
        let dial = site.dial(client);
        let Address::Tcp(address) = dial.address else {
            return Err("the gateway is measured over TCP only".into());
        };
        if dial.encryption.is_some() {
            return Err("the gateway is measured without TLS only".into());
        }
        let connected =
            async { TcpStream::connect(address).await.map_err(|error| error.to_string()) };
        let stream = within(self.timeout, "a connection for each client", connected).await?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        Ok(Connection { stream: RefCell::new(Some(stream)), sent: Cell::new(client.number) })
    }
}

/// A client's connection.
struct Connection {
    /// The idle socket. `None` while a request is open, and after a failed one.
    stream: RefCell<Option<TcpStream>>,
    /// The number of the next request.
    sent: Cell<u64>,
}

impl Connection {
    async fn ask(&self, request: &str) -> Result<Instant, String> {
        let mut stream = self.stream.take().ok_or("the connection was lost")?;
        stream.write_all(request.as_bytes()).await.map_err(|error| error.to_string())?;
        let mut received = Vec::new();
        let mut buffer = [0; RECEIVE_BYTES];
        while !is_whole(&received)? {
            match stream.read(&mut buffer).await.map_err(|error| error.to_string())? {
                0 => return Err("the server has closed the connection".into()),
                bytes => received.extend_from_slice(&buffer[..bytes]),
            }
        }
        let at = Instant::now();
        self.stream.replace(Some(stream));
        Ok(at)
    }
}

/// Whether the response is complete. Fails if its status is not 200.
fn is_whole(response: &[u8]) -> Result<bool, String> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let body_begin = match head.parse(response) {
        Ok(httparse::Status::Partial) => return Ok(false),
        Ok(httparse::Status::Complete(bytes)) if head.code == Some(200) => bytes,
        _ => return Err(String::from_utf8_lossy(response).into_owned()),
    };
    let length = head.headers.iter().find(|it| it.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|it| str::from_utf8(it.value).ok()?.parse::<usize>().ok());
    Ok(response.len() - body_begin >= length.ok_or("a response without Content-Length")?)
}

impl Scenario for Gateway {
    fn run(self: Arc<Self>, site: Rc<Site>) -> Running {
        Box::pin(async move {
            let mut connections = Vec::new();
            for client in site.clients() {
                connections.push(self.connect(&site, client).await?);
            }
            let kind = match self.args.operation {
                Operation::Put => "gateway-put",
                Operation::Range => "gateway-range",
            };
            site.begin()?;
            site.drive(async move |_: &Site, client: &Client, _| {
                let connection = &connections[client.nth];
                let number = connection.sent.replace(connection.sent.get() + 1);
                (kind, connection.ask(&self.request(number)).await)
            })
            .await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_ends_with_its_body() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        for bytes in 0..response.len() {
            assert_eq!(is_whole(&response[..bytes]), Ok(false), "{bytes}");
        }
        assert_eq!(is_whole(response), Ok(true));
        assert!(is_whole(b"HTTP/1.1 400 Bad Request\r\n\r\nwhy").unwrap_err().ends_with("why"));
    }
}
