//! Streams of a [`Client`], with small servers that are made with `h2`.

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue};
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use urd_base::error::Unavailable;
use urd_base::url::Url;
use urd_proto::etcdserverpb as pb;

use crate::endpoints::KEEP_ALIVE;
use crate::{Client, ClientCredentials, SourceCluster, tls};

const TTL: i64 = 60;

/// How a server responds to the renewal of a lease. Its `Status` always names a leader.
#[derive(Clone, Copy, Debug)]
enum Renewal {
    Granted,
    NoLeaderAtOnce,
    NoLeaderAfterHeaders,
}

/// Starts a server for each of `renewals`, and a client with their endpoints in that order.
async fn start(renewals: &[Renewal]) -> Client {
    let mut endpoints = Vec::new();
    for &renewal in renewals {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        endpoints.push(Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, renewal));
            }
        });
    }
    let tls = tls::Settings::default();
    let source = SourceCluster { endpoints, tls, login: ClientCredentials::None, ca_flag: "" };
    Client::start(&source).unwrap()
}

async fn serve(stream: TcpStream, renewal: Renewal) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    while let Some(Ok((request, responder))) = connection.accept().await {
        tokio::spawn(respond(request, responder, renewal));
    }
}

/// Responds to `LeaseKeepAlive` or `Status`, once the first bytes of the request have arrived.
async fn respond(
    mut request: http::Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    renewal: Renewal,
) {
    request.body_mut().data().await;
    let mut head = http::Response::new(());
    head.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    let renewed = framed(&pb::LeaseKeepAliveResponse { ttl: TTL, ..Default::default() });
    let status = framed(&pb::StatusResponse { leader: 1, ..Default::default() });
    let (body, trailers) = match renewal {
        _ if request.uri().path() != KEEP_ALIVE => (Some(status), grpc_status("0", "")),
        Renewal::Granted => (Some(renewed), grpc_status("0", "")),
        Renewal::NoLeaderAfterHeaders => (None, grpc_status("14", Unavailable::NoLeader.text())),
        Renewal::NoLeaderAtOnce => {
            head.headers_mut().extend(grpc_status("14", Unavailable::NoLeader.text()));
            responder.send_response(head, true).unwrap();
            return;
        }
    };
    let mut stream = responder.send_response(head, false).unwrap();
    if let Some(body) = body {
        stream.send_data(body, false).unwrap();
    }
    stream.send_trailers(trailers).unwrap();
}

/// Encodes a message after gRPC's 5-byte prefix.
fn framed(message: &impl Message) -> Bytes {
    let mut bytes = vec![0];
    bytes.extend((message.encoded_len() as u32).to_be_bytes());
    bytes.extend(message.encode_to_vec());
    bytes.into()
}

fn grpc_status(code: &'static str, message: &'static str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    fields.insert("grpc-status", HeaderValue::from_static(code));
    fields.insert("grpc-message", HeaderValue::from_static(message));
    fields
}

#[tokio::test]
async fn renewals_leave_a_member_without_a_leader() {
    for refusal in [Renewal::NoLeaderAtOnce, Renewal::NoLeaderAfterHeaders] {
        let client = start(&[refusal, Renewal::Granted]).await;
        assert_eq!(client.keep_alive(1).await.unwrap_err().message(), Unavailable::NoLeader.text());
        assert_eq!(client.keep_alive(1).await.ok(), Some(TTL), "{refusal:?}");
    }
}
