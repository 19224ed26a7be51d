//! `gateway`: puts or ranges as JSON over HTTP/1.1, through the server's JSON gateway. Each client
//! keeps its own connection to each endpoint.

use super::thread::{LoadClient, PerRoute, ScenarioThread, with_timeout};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;
use crate::schedule::ScheduledRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, ValueEnum};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use urd_client::http1::{HttpRequest, HttpSession};
use urd_client::tls::MaybeTlsStream;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::transport::connect_stream;
use urd_tools::runtime::TcpStream;
use urd_tools::tls::HTTP_1;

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

impl GatewayArgs {
    pub(crate) fn writes_keys(&self) -> bool {
        self.operation == Operation::Put
    }
}

pub(crate) struct Gateway {
    args: GatewayArgs,
    prefix: &'static str,
    /// The value of all puts, in base64.
    value: String,
}

struct Connection {
    dial: Dial,
    session: HttpSession<MaybeTlsStream<TcpStream>>,
}

impl Connection {
    async fn open(thread: &ScenarioThread, client: &LoadClient) -> Result<Connection, String> {
        let dial = thread.connections.dial(client.slot);
        let encryption = dial.encryption.clone().map(|it| it.with_protocol(HTTP_1));
        let connected = async {
            connect_stream(&dial.address, encryption, dial.timeout)
                .await
                .map_err(|error| error.to_string())
        };
        let stream = with_timeout(dial.timeout, "a connection for each client", connected).await?;
        Ok(Connection { dial, session: HttpSession::new(stream) })
    }
}

impl Gateway {
    pub(crate) fn new(args: &GatewayArgs, prefix: &'static str) -> Gateway {
        let value = STANDARD.encode(vec![b'v'; args.val_size as usize]);
        Gateway { args: args.clone(), prefix, value }
    }

    fn kind(&self) -> &'static str {
        if self.args.writes_keys() { "gateway-put" } else { "gateway-range" }
    }

    fn request(&self, number: u64) -> HttpRequest {
        let key = STANDARD.encode(format!("{}{}", self.prefix, number % self.args.key_space_size));
        let (path, body) = match self.args.operation {
            Operation::Put => {
                ("/v3/kv/put", format!(r#"{{"key":"{key}","value":"{}"}}"#, self.value))
            }
            Operation::Range => ("/v3/kv/range", format!(r#"{{"key":"{key}"}}"#)),
        };
        HttpRequest { body: body.into(), ..HttpRequest::new("POST", path) }
    }

    /// Returns the time of the response. Any error closes the connection, and the next request opens a
    /// new one.
    async fn send(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        connections: &PerRoute<Box<Connection>>,
        number: u64,
    ) -> Result<Instant, String> {
        let mut connection = match connections.take(client) {
            Some(connection) => connection,
            None => Box::new(Box::pin(Connection::open(thread, client)).await?),
        };
        let Connection { dial, session } = &mut *connection;
        let mut request = self.request(number);
        let token = dial.login.as_ref().and_then(|login| login.token().text);
        request.headers.extend(token.map(|token| ("Authorization", token.reveal().to_owned())));
        let host = dial.host_and_port.as_deref().unwrap_or("localhost");
        let request = request.encode(host).map_err(|error| error.to_string())?;
        let answer = session.send(&request, usize::MAX).await.map_err(|error| error.to_string())?;
        if answer.status != 200 {
            let body = String::from_utf8_lossy(&answer.body);
            return Err(format!("HTTP/1.1 {}: {body}", answer.status));
        }
        if self.args.operation == Operation::Range {
            let has_found = answer.body.windows(5).any(|bytes| bytes == br#""kvs""#);
            thread.measurements.borrow_mut().count_read(has_found);
        }
        connections.put_back(client, connection);
        Ok(Instant::now())
    }
}

impl Scenario for Gateway {
    fn kinds(&self) -> Vec<&'static str> {
        vec![self.kind()]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let connections = PerRoute::new(&thread);
            for client in thread.clients().iter().flat_map(|client| thread.routes(client)) {
                connections.put_back(&client, Box::new(Connection::open(&thread, &client).await?));
            }
            thread.begin_load()?;
            let send = async move |thread: &ScenarioThread,
                                   client: &LoadClient,
                                   request: ScheduledRequest| {
                let attempt =
                    async || self.send(thread, client, &connections, request.number).await;
                (self.kind(), thread.with_valid_token(attempt).await)
            };
            thread.run_clients(send).await;
            Ok(())
        })
    }
}
