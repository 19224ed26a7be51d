//! The channel against a server made with `h2`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use urd_proto::etcdserverpb::AuthenticateResponse;
use urd_runtime::Executor;

use super::*;
use crate::grpc::login::SharedLogin;
use crate::grpc::request_head::RequestHead;
use crate::grpc::transport::ResolvedAddress;
use crate::grpc::unary::framed;
use crate::login::ClientCredentials;

const CALL: usize = 0;
const ECHO: usize = 1;
const PATHS: [&str; 2] = ["/test/Call", "/test/Echo"];

/// Serves `connections` connections, ends each after `calls` calls, then stops listening.
fn server(connections: usize, calls: usize) -> Dial {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::from_std(listener).unwrap();
            for _ in 0..connections {
                serve(listener.accept().await.unwrap().0, calls).await;
            }
        });
    });
    let head = RequestHead::new(&address.to_string(), &PATHS).unwrap();
    Dial::plain(address.into(), head, Duration::from_secs(5))
}

fn nobodys_address() -> ResolvedAddress {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().into()
}

async fn serve(stream: TcpStream, calls: usize) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    let mut nth = 0;
    while let Some(Ok((request, respond))) = connection.accept().await {
        nth += 1;
        if nth > calls {
            return;
        }
        tokio::spawn(echo(request.into_body(), respond));
    }
}

/// Returns every byte, then the status OK.
async fn echo(mut body: h2::RecvStream, mut respond: h2::server::SendResponse<Bytes>) {
    let head = http::Response::builder().header("content-type", "application/grpc").body(());
    let mut answer = respond.send_response(head.unwrap(), false).unwrap();
    while let Some(Ok(data)) = body.data().await {
        body.flow_control().release_capacity(data.len()).unwrap();
        answer.send_data(data, false).unwrap();
    }
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", "0".parse().unwrap());
    // The client may have disconnected.
    answer.send_trailers(trailers).ok();
}

fn message(text: &[u8]) -> Vec<u8> {
    [&[0][..], &(text.len() as u32).to_be_bytes(), text].concat()
}

fn run<T>(future: impl Future<Output = T>) -> T {
    Executor::new().unwrap().run(future)
}

#[test]
fn calls_and_streams_share_a_connection() {
    run(async {
        let channel = Channel::connect(server(1, usize::MAX)).await.unwrap();
        let stream = channel.open(ECHO);
        for text in [&b"one"[..], b"two"] {
            stream.send(&message(text));
            let answer = channel.call(CALL, message(b"hello"), Keep::Message).await;
            assert_eq!(answer.outcome.unwrap().message, b"hello");
            assert_eq!(stream.next().await.unwrap().unwrap().bytes, text);
        }
        let streamed = channel.stream(CALL, message(b"an answer in a stream"));
        assert_eq!(streamed.next().await.unwrap().unwrap().bytes, b"an answer in a stream");
        assert!(streamed.next().await.unwrap().is_none(), "it ended in good order");
        let sent = channel.bytes_sent();
        let received = channel.bytes_received();
        assert!(sent > 100 && received > 50, "{sent} {received}");
    });
}

#[test]
fn open_calls_fail_after_a_loss_and_later_ones_succeed() {
    run(async {
        let channel = Channel::connect(server(2, 2)).await.unwrap();
        let stream = channel.open(ECHO);
        stream.send(&message(b"echo"));
        assert!(stream.next().await.unwrap().is_some());
        assert!(channel.call(CALL, message(b""), Keep::Nothing).await.outcome.is_ok());
        // The third call ends the connection.
        let lost = channel.call(CALL, message(b""), Keep::Nothing).await.outcome;
        assert!(matches!(lost, Err(CallError::Lost(_))), "{lost:?}");
        assert!(matches!(stream.next().await, Err(CallError::Lost(_))));
        assert!(channel.call(CALL, message(b""), Keep::Nothing).await.outcome.is_ok());
    });
}

#[test]
fn all_calls_fail_if_the_server_does_not_return() {
    run(async {
        let dial = Dial { timeout: Duration::from_millis(50), ..server(1, 0) };
        let channel = Channel::connect(dial).await.unwrap();
        for _ in 0..3 {
            let lost = channel.call(CALL, message(b""), Keep::Nothing).await.outcome;
            assert!(matches!(lost, Err(CallError::Lost(_))), "{lost:?}");
        }
        let stream = channel.open(ECHO);
        stream.send(&message(b"lost"));
        assert!(matches!(stream.next().await, Err(CallError::Lost(_))));
    });
}

#[test]
fn after_a_loss_the_next_server_is_used() {
    run(async {
        let nobody = Dial { address: nobodys_address(), ..server(0, 0) };
        // The first server ends its connection after one call. The second one serves all further
        // calls.
        let dials = vec![nobody, server(1, 1), server(2, usize::MAX)];
        let channel = Channel::connect_to_any(dials, Duration::from_secs(5)).await.unwrap();
        let mut lost = 0;
        for _ in 0..4 {
            let answer = channel.call(CALL, message(b"hello"), Keep::Message).await;
            lost += u32::from(answer.outcome.is_err());
        }
        assert_eq!(lost, 1, "the call after which the first place ended the connection");
        let stream = channel.open(ECHO);
        stream.send(&message(b"echo"));
        assert!(stream.next().await.unwrap().is_some());
        channel.leave("left".into());
        assert!(matches!(stream.next().await, Err(CallError::Lost(_))));
        let answer = channel.call(CALL, message(b"hello"), Keep::Message).await;
        assert_eq!(answer.outcome.unwrap().message, b"hello");
    });
}

#[test]
fn leaving_waits_for_calls_but_not_for_streams() {
    run(async {
        let channel = Channel::connect(server(2, usize::MAX)).await.unwrap();
        let stream = channel.open(ECHO);
        stream.send(&message(b"echo"));
        assert!(stream.next().await.unwrap().is_some());
        assert!(!channel.awaits_response());
        let request = Some(message(b"hello").into());
        let call = channel.answer(channel.queue_call(CALL, request, Keep::Message));
        futures_lite::future::yield_now().await;
        channel.leave_after_open_calls();
        assert_eq!(call.await.outcome.unwrap().message, b"hello");
        assert!(matches!(stream.next().await, Err(CallError::Lost(_))));
        assert!(channel.call(CALL, message(b""), Keep::Nothing).await.outcome.is_ok());
        assert_eq!(channel.spare_calls.borrow().len(), 1, "the calls share an allocation");
    });
}

#[test]
fn resumed_callers_get_responses_timers_and_errors() {
    run(Resumer::run(|resumer| async move {
        let dial = Dial { timeout: Duration::from_millis(500), ..server(1, 2) };
        let channel = Channel::connect(dial).await.unwrap();
        for nth in 0..5 {
            let answer = channel.call_resuming(CALL, message(b"").into(), &resumer).await;
            assert_eq!(answer.outcome.is_ok(), nth < 2, "call {nth}");
            Timer::new(Duration::from_millis(1)).await;
        }
        assert!(channel.is_dead());
    }));
}

#[test]
fn name_is_looked_up_again_if_its_address_fails() {
    run(async {
        let there = server(1, usize::MAX);
        let port = there.address.to_string().rsplit(':').next().unwrap().to_owned();
        let host_and_port = Some(format!("localhost:{port}"));
        let moved = Dial { address: nobodys_address(), host_and_port, ..there };
        let channel = Channel::connect(moved).await.unwrap();
        assert!(channel.call(CALL, message(b""), Keep::Nothing).await.outcome.is_ok());
    });
}

#[test]
fn connecting_ends_after_the_timeout() {
    run(async {
        let nobody = Dial { address: nobodys_address(), ..server(0, 0) };
        let connected = Channel::connect_to_any(vec![nobody], Duration::from_millis(50)).await;
        assert!(connected.err().unwrap().starts_with("cannot connect to"));
    });
}

/// Serves connections of a user `me`, whose tokens are good for three calls each.
fn guarded_server() -> std::net::SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let used = Arc::new(AtomicUsize::new(0));
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(guard(stream, used.clone()));
            }
        });
    });
    address
}

async fn guard(stream: TcpStream, used: Arc<AtomicUsize>) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let used_up = used.load(Ordering::SeqCst);
        let head = http::Response::builder().header("content-type", "application/grpc").body(());
        let mut answer = respond.send_response(head.unwrap(), false).unwrap();
        let mut trailers = http::HeaderMap::new();
        let mut status = "0";
        if request.uri().path() == "/etcdserverpb.Auth/Authenticate" {
            let token = format!("token.{}", used_up / 3 + 1);
            used.store((used_up / 3 + 1) * 3, Ordering::SeqCst);
            let response = AuthenticateResponse { token, ..AuthenticateResponse::default() };
            answer.send_data(framed(&response).into(), false).unwrap();
        } else if request.headers()["token"] == format!("token.{}", used_up / 3) {
            used.fetch_add(1, Ordering::SeqCst);
            answer.send_data(message(b"fine").into(), false).unwrap();
        } else {
            status = "16";
            trailers.insert("grpc-message", "etcdserver: invalid auth token".parse().unwrap());
        }
        trailers.insert("grpc-status", status.parse().unwrap());
        answer.send_trailers(trailers).unwrap();
    }
}

#[test]
fn expired_tokens_are_renewed() {
    run(async {
        let head = RequestHead::new("localhost", &PATHS).unwrap();
        let plain = Dial::plain(guarded_server().into(), head, Duration::from_secs(5));
        let password = String::from("sesame").into();
        let credentials = ClientCredentials::Password { user: "me".into(), password };
        let login = Arc::new(SharedLogin::new(&plain, credentials).await.unwrap());
        let channel = Channel::connect(Dial { login: Some(login.clone()), ..plain }).await.unwrap();
        for nth in 0..10 {
            let answer = channel.call(CALL, message(b""), Keep::Message).await.outcome;
            assert_eq!(answer.unwrap().message, b"fine", "call {nth}");
        }
        assert_eq!(login.token().sequence_number, 3, "logins after the first");
    });
}
