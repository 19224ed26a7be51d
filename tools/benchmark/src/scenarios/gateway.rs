//! `gateway`: puts or ranges as JSON over HTTP/1.1, through the server's JSON gateway. Each client
//! keeps its own connection, without TLS.

use super::thread::{LoadClient, ScenarioThread, with_timeout};
use super::{Scenario, ScenarioFuture};
use crate::args::{Amount, CommonArgs};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, ValueEnum};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_client::http1::{HttpRequest, HttpSession};
use urd_tools::grpc::transport::ResolvedAddress;
use urd_tools::runtime::TcpStream;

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
    /// Value size in bytes
    #[arg(long, default_value_t = 8)]
    val_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    key_space_size: u64,
}

pub(crate) struct Gateway {
    args: GatewayArgs,
    timeout: Duration,
    /// The value of all puts, in base64.
    value: String,
}

impl Gateway {
    pub(crate) fn new(args: &GatewayArgs, common: &CommonArgs) -> Gateway {
        let value = STANDARD.encode(vec![b'v'; args.val_size as usize]);
        Gateway { args: args.clone(), timeout: common.dial_timeout(), value }
    }

    fn request(&self, number: u64) -> HttpRequest {
        let key = STANDARD.encode((number % self.args.key_space_size).to_be_bytes());
        let (path, body) = match self.args.operation {
            Operation::Put => {
                ("/v3/kv/put", format!(r#"{{"key":"{key}","value":"{}"}}"#, self.value))
            }
            Operation::Range => ("/v3/kv/range", format!(r#"{{"key":"{key}"}}"#)),
        };
        HttpRequest { body: body.into(), ..HttpRequest::new("POST", path) }
    }

    async fn connect(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
    ) -> Result<HttpSession<TcpStream>, String> {
        let dial = thread.dial(client);
        let ResolvedAddress::Tcp(address) = dial.address else {
            return Err("the gateway is measured over TCP only".into());
        };
        if dial.encryption.is_some() {
            return Err("the gateway is measured without TLS only".into());
        }
        let connected =
            async { TcpStream::connect(address).await.map_err(|error| error.to_string()) };
        let stream = with_timeout(self.timeout, "a connection for each client", connected).await?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        Ok(HttpSession::new(stream))
    }

    /// Sends the next request of `client`, and returns the time of its response. Any error closes
    /// the connection, and the next request opens a new one.
    async fn send(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        connection: &Connection,
    ) -> Result<Instant, String> {
        let mut session = match connection.session.take() {
            Some(session) => session,
            None => self.connect(thread, client).await?,
        };
        let key_number = connection.next_key_number.get();
        connection.next_key_number.set(key_number + 1);
        // "benchmark" is the Host header. The response may have any size.
        let request =
            self.request(key_number).encode("benchmark").map_err(|error| error.to_string())?;
        let answer = session.send(&request, usize::MAX).await.map_err(|error| error.to_string())?;
        if answer.status != 200 {
            let body = String::from_utf8_lossy(&answer.body);
            return Err(format!("HTTP/1.1 {}: {body}", answer.status));
        }
        connection.session.set(Some(session));
        Ok(Instant::now())
    }
}

struct Connection {
    /// `None` during a request, and after a failed one.
    session: Cell<Option<HttpSession<TcpStream>>>,
    next_key_number: Cell<u64>,
}

impl Scenario for Gateway {
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let mut connections = Vec::new();
            for client in thread.clients() {
                let session = Cell::new(Some(self.connect(&thread, client).await?));
                connections.push(Connection { session, next_key_number: Cell::new(client.number) });
            }
            let kind = match self.args.operation {
                Operation::Put => "gateway-put",
                Operation::Range => "gateway-range",
            };
            thread.begin_load()?;
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    let connection = &connections[client.index_in_thread];
                    (kind, self.send(thread, client, connection).await)
                })
                .await;
            Ok(())
        })
    }
}
