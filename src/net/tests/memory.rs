//! Clients that need more memory than there is. They wait, and those that stall make room.

use std::sync::Arc;

use urd_memory::{Account, Grant, Kind, Pool};

use super::hostile::{call, headers, preface, raw_frame};
use super::*;
use crate::options::CONNECTION_BYTES;

const MIB: usize = 1 << 20;
/// Two requests of a megabyte fit into its room for requests.
const POOL_BYTES: usize = 14 * MIB;
const LARGE: usize = 1_000_000;
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";

/// No tick passes, so no client counts as stalled.
pub(super) fn patient() -> Options {
    let memory = Pool::new(POOL_BYTES as u64);
    Options { memory, tick: Duration::from_secs(3600), ..Options::default() }
}

/// A stall still outlasts a delayed acknowledgement of TCP.
fn impatient() -> Options {
    Options { tick: Duration::from_millis(25), ..patient() }
}

impl Server {
    pub(super) fn memory(&self) -> &Arc<Pool> {
        &self.connections.options().memory
    }

    /// Takes all but `left_bytes` of the room for `kind`, as other clients would.
    fn fill(&self, kind: Kind, left_bytes: usize) -> Vec<Grant> {
        let pool = self.memory();
        let has_room = || pool.used(kind) + left_bytes < pool.room(kind);
        std::iter::from_fn(|| has_room().then(|| Account::new(pool, 0).cover(kind, 2048))).collect()
    }

    /// Takes everything but the memory that is assured for requests.
    pub(super) fn exhaust(&self) -> Vec<Grant> {
        let cover = || Some(Account::new(self.memory(), 0).cover(Kind::Buffers, 2048));
        std::iter::from_fn(cover).take_while(|grant| grant.bytes() > 0).collect()
    }

    /// Leaves each connection a few kilobytes of buffers.
    fn press(&self) -> Vec<Grant> {
        self.fill(Kind::Buffers, 200_000)
    }

    /// The memory of requests and responses.
    fn used(&self) -> usize {
        self.memory().used(Kind::Requests) + self.memory().used(Kind::Buffers)
    }

    /// A client that keeps the connection's window open, as gRPC's libraries do.
    async fn grpc_client(&self) -> Client {
        self.client_with(h2::client::Builder::new().initial_connection_window_size(1 << 30)).await
    }

    /// Answers `count` held calls as they arrive. Returns the most memory that was in use.
    async fn answer_held(&self, count: usize) -> usize {
        let mut used = 0;
        for _ in 0..count {
            until(|| !self.toy.held.borrow().is_empty()).await;
            used = used.max(self.used());
            self.toy.respond_held(b"");
        }
        used
    }
}

impl Client {
    /// Sends a request, and leaves its response unread.
    async fn begin(&self, path: &str, message: &[u8]) -> h2::client::ResponseFuture {
        let mut send = self.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(path).body(()).unwrap(), false).unwrap();
        body.send_data(frame(message), true).unwrap();
        response
    }
}

pub(super) fn post(path: &str, body_bytes: usize) -> Vec<u8> {
    let head = format!("POST {path} HTTP/1.1\r\nconnection: close\r\ncontent-length: {body_bytes}");
    [head.as_bytes(), b"\r\n\r\n", &vec![b' '; body_bytes]].concat()
}

#[test]
fn unread_streams_hold_back_no_other_call() {
    for is_pressed in [false, true] {
        with_server(patient(), async |server| {
            let _pressure = is_pressed.then(|| server.fill(Kind::Buffers, 700_000));
            let client = server.grpc_client().await;
            let mut unread = Vec::new();
            for _ in 0..if is_pressed { 100 } else { 2 } {
                let (path, size) =
                    if is_pressed { (RANGE_STREAM, "100") } else { (TXN, "1400000") };
                unread.push(client.begin(path, size.as_bytes()).await.await.unwrap());
            }
            assert_eq!(client.call(PUT, b"hello").await.messages(), [b"hello"]);
            assert_eq!(client.call(RANGE_STREAM, b"30").await.messages().len(), 30);
        });
    }
}

#[test]
fn the_capacity_between_messages_is_the_window() {
    with_server(patient(), async |server| {
        let client = server.grpc_client().await;
        let mut response = client.begin(WATCH, b"").await.await.unwrap().into_body();
        let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
        let context = &mut Context::from_waker(std::task::Waker::noop());
        assert_eq!(stream.poll_capacity(context), Poll::Ready(Ok(65_535)));
        stream.send(encoded(&[7; 995]));
        assert_eq!(stream.poll_capacity(context), Poll::Ready(Ok(64_535)));
        stream.send(encoded(&vec![7; LARGE]));
        assert!(server.used() >= LARGE - 8192, "unsent data is charged at once");
        assert!(
            stream.poll_capacity(context).is_pending() && stream.poll_ready(context).is_pending()
        );

        let reading = runtime::spawn_local(async move {
            while let Some(Ok(data)) = response.data().await {
                response.flow_control().release_capacity(data.len()).unwrap();
            }
        });
        std::future::poll_fn(|context| stream.poll_capacity(context)).await.unwrap();
        stream.finish(Status::OK);
        reading.await;
    });
}

#[test]
fn unread_responses_beyond_the_budget_are_reset_and_their_connection_goes_on() {
    with_server(impatient(), async |server| {
        let client = server.grpc_client().await;
        let mut unread = Vec::new();
        for _ in 0..12 {
            unread.push(client.begin(TXN, b"1000000").await.await.unwrap());
            assert!(server.used() < POOL_BYTES / 4 + 2 * LARGE);
        }
        assert_eq!(client.call(PUT, b"hello").await.messages(), [b"hello"]);
        let mut first = unread.remove(0).into_body();
        let error = loop {
            if let Err(error) = first.data().await.expect("the response is incomplete") {
                break error;
            }
        };
        assert_eq!(error.reason(), Some(h2::Reason::INTERNAL_ERROR));
    });
}

#[test]
fn interleaved_large_requests_wait_for_each_other() {
    for (connections, calls, bytes) in [(1, 10, LARGE), (5, 2, LARGE), (1, 200, 40_000)] {
        with_server(patient(), async |server| {
            let mut responses = Vec::new();
            let mut clients = Vec::new();
            for _ in 0..connections {
                let client = server.grpc_client().await;
                for _ in 0..calls {
                    responses.push(client.begin(RANGE, &vec![7; bytes]).await);
                }
                clients.push(client);
            }
            if bytes == LARGE {
                until(|| server.memory().waiting(Kind::Requests) > 0).await;
                assert_eq!(clients[0].call(PUT, b"hello").await.messages(), [b"hello"]);
            }
            let used = server.answer_held(responses.len()).await;
            assert!(used < POOL_BYTES / 4 * 3, "{used}");
            for response in responses {
                assert_eq!(collect(response).await.unwrap().status().0, 0);
            }
        });
    }
}

#[test]
fn messages_of_any_size_pass_a_lowered_window() {
    with_server(patient(), async |server| {
        let _pressure = server.press();
        let client = server.grpc_client().await;
        let messages = [0, 1019, 1020, 5000, 65_530, 65_531, 300_000, 10].map(|it| vec![7; it]);
        for message in &messages {
            assert!(client.call(PUT, message).await.messages() == [message.clone()]);
        }
        let frames = messages.each_ref().map(|message| frame(message));
        assert!(client.exchange(request(STREAM), &frames).await.unwrap().messages() == messages);
    });
}

#[test]
fn large_requests_over_http1_wait_for_each_other() {
    with_server(patient(), async |server| {
        let _pressure = server.press();
        let mut uploads = Vec::new();
        for _ in 0..6 {
            let mut raw = server.raw().await;
            uploads.push(runtime::spawn_local(async move {
                write(&mut raw, &post("/wait", LARGE)).await;
                read_all(&mut raw).await
            }));
        }
        let started = || server.connections.statistics().http_requests.get();
        until(|| server.memory().waiting(Kind::Requests) == 4 && started() == 2).await;
        server.toy.http_released.set(true);
        for upload in uploads {
            assert!(upload.await.ends_with(b"POST /wait 1000000\n"));
        }
    });
}

#[test]
fn an_admitted_connection_needs_no_more_than_the_reservations_of_its_requests() {
    for bytes in [10, 3000, 5000, 16_000] {
        with_server(patient(), async |server| {
            let (mut http1, mut http2) = (server.raw().await, server.raw().await);
            until(|| server.connections.count() == 2).await;
            let _others = server.exhaust();
            write(&mut http1, &post("/a", bytes)).await;
            assert!(read_all(&mut http1).await.ends_with(format!("POST /a {bytes}\n").as_bytes()));
            let _more = server.exhaust();
            let calls = [call(1, RANGE, &vec![7; bytes]), call(3, RANGE, b"small")];
            write(&mut http2, &[preface(), calls.concat()].concat()).await;
            server.answer_held(1).await;
            assert_eq!(server.memory().refusals(), 0, "{bytes}");
        });
    }
}

#[test]
fn more_connections_than_fit_take_turns() {
    const CONNECTIONS: usize = 30;
    with_server(patient(), async |server| {
        let _others = server.fill(Kind::Connections, 10 * CONNECTION_BYTES);
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut raw = server.raw().await;
            write(&mut raw, b"GET /wait HTTP/1.1\r\n\r\n").await;
            clients.push(runtime::spawn_local(async move { read_all(&mut raw).await }));
        }
        until(crate::connections_await_memory).await;
        assert!(server.connections.count() < 10);
        server.toy.http_released.set(true);
        for client in clients {
            assert!(client.await.ends_with(b"GET /wait 0\n"));
        }
        assert_eq!(server.memory().refusals(), 0);
    });
}

#[test]
fn a_scrape_waits_while_the_pool_is_exhausted() {
    with_server(patient(), async |server| {
        let mut raw = server.raw().await;
        until(|| server.connections.count() == 1).await;
        let pool = server.memory();
        let has_room = || pool.total() + POOL_BYTES / 8 + METRICS_BYTES < POOL_BYTES;
        let cover = || Account::new(pool, 0).cover(Kind::Buffers, 2048);
        let flood: Vec<Grant> = std::iter::from_fn(|| has_room().then(cover)).collect();
        write(&mut raw, b"GET /metrics HTTP/1.1\r\nconnection: close\r\n\r\n").await;
        until(|| pool.waiting(Kind::Work) == 1).await;
        drop(flood);
        assert!(read_all(&mut raw).await.ends_with(&vec![b'#'; METRICS_BYTES]));
        assert_eq!(pool.refusals(), 0);
    });
}

#[test]
fn large_websocket_messages_wait_for_each_other() {
    with_server(patient(), async |server| {
        server.toy.has_gateway.set(true);
        let _pressure = server.press();
        let mut uploads = Vec::new();
        for _ in 0..3 {
            let mut raw = super::gateway::websocket(&server, "/v3/kv/range").await;
            uploads.push(runtime::spawn_local(async move {
                write(&mut raw, &super::gateway::padded_message(300_000)).await;
                read_all(&mut raw).await
            }));
        }
        until(|| server.memory().waiting(Kind::Requests) == 2).await;
        server.answer_held(3).await;
        for upload in uploads {
            assert_eq!(upload.await, b"\x81\x02{}\x88\x00");
        }
    });
}

#[test]
fn stalled_uploads_make_room_for_others() {
    with_server(impatient(), async |server| {
        let mut http1 = server.raw().await;
        write(&mut http1, &post("/a", LARGE)[..100]).await;
        let client = server.grpc_client().await;
        let mut send = client.send.clone().ready().await.unwrap();
        let (http2, mut body) = send.send_request(request(PUT).body(()).unwrap(), false).unwrap();
        body.send_data(frame(&vec![7; LARGE]).slice(..100), false).unwrap();
        assert_eq!(client.call(PUT, b"").await.status().0, 0);

        // This request needs the room of both. It is only its head, which cannot stall before it is
        // admitted, so the test does not depend on the speed of a transfer.
        let mut next = server.raw().await;
        write(
            &mut next,
            b"POST /a HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 2000000\r\n\r\n",
        )
        .await;
        assert_eq!(read_until(&mut next, b"\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
        assert_eq!(collect(http2).await.unwrap().status(), (8, "etcdserver: too many requests"));
    });
}

#[test]
fn decoded_headers_and_streams_are_charged() {
    // Each of the last bytes repeats a header of 4 KB.
    let head = b"\x83\x86\x04\x02/a\x40\x01a\x7f\x21";
    let large =
        [&b"\x83\x86\x04\x02/a\x40\x01a\x7f\xa1\x1e"[..], &[b'a'; 4000], &[0xbe; 100]].concat();
    let small = [&head[..], &[b'a'; 160]].concat();
    for (block, streams, connections) in [(large, 30, 1), (small, 700, 3), (headers(PUT), 3000, 3)]
    {
        with_server(patient(), async |server| {
            let mut greedy = Vec::new();
            for _ in 0..connections {
                let mut raw = server.raw().await;
                let heads = (0..streams).flat_map(|nth| raw_frame(1, 4, 2 * nth + 1, &block));
                let ping = raw_frame(6, 0, 0, b"the end.");
                write(&mut raw, &[preface(), heads.collect(), ping].concat()).await;
                let mut received = Vec::new();
                while !received.ends_with(b"the end.") {
                    let mut bytes = [0; 4096];
                    let count = raw.read(&mut bytes).await.unwrap();
                    received.extend(&bytes[..count]);
                }
                greedy.push(raw);
            }
            let used = server.memory().used(Kind::Connections);
            assert!(server.memory().refusals() > 0 && used < POOL_BYTES / 14 * 9, "{used}");
            assert_eq!(server.client().await.call(PUT, b"hello").await.messages(), [b"hello"]);
            drop(greedy);
            until(|| server.memory().used(Kind::Connections) <= 2 * CONNECTION_BYTES).await;
        });
    }
}

#[test]
fn idle_connections_are_closed_only_when_memory_is_short() {
    let options = Options { idle_time_min: Duration::ZERO, ..impatient() };
    with_server(options, async |server| {
        let mut busy = server.raw().await;
        write(&mut busy, &[preface(), call(1, WATCH, b"")].concat()).await;
        let mut idle = Vec::new();
        for begin in [&b""[..], b"GET / HT", b"GET / HTTP/1.1\r\n\r\n", &preface()] {
            idle.push(server.raw().await);
            write(idle.last_mut().unwrap(), begin).await;
        }
        until(|| server.connections.count() == 5 && server.calls_open() == 1).await;
        let tick = server.connections.current_tick();
        until(|| server.connections.current_tick() > tick + 10).await;
        assert_eq!(server.connections.statistics().timeouts.get(), 0);

        let _others = server.fill(Kind::Connections, 0);
        for raw in &mut idle {
            read_all(raw).await;
        }
        drop(idle);
        until(|| server.connections.count() == 1).await;
        assert!(
            server.toy.watches.borrow_mut()[0]
                .poll_cancelled(&mut Context::from_waker(std::task::Waker::noop()))
                .is_pending()
        );
    });
}

#[test]
fn idle_connections_are_closed_before_streams_are_refused() {
    with_server(Options { idle_time_min: Duration::ZERO, ..impatient() }, async |server| {
        let _others = server.fill(Kind::Connections, MIB);
        read_all(&mut server.raw().await).await;
        assert_eq!(server.memory().refusals(), 0);
    });
}

#[test]
fn leases_go_on_while_a_connection_exceeds_its_share() {
    with_server(patient(), async |server| {
        let client = server.grpc_client().await;
        let mut unread = Vec::new();
        for _ in 0..3 {
            unread.push(client.begin(TXN, b"1000000").await.await.unwrap());
        }
        let _pressure = server.fill(Kind::Buffers, 0);
        let _renewals = client.begin("/etcdserverpb.Lease/LeaseKeepAlive", b"").await.await;
        let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
        let context = &mut Context::from_waker(std::task::Waker::noop());
        assert_eq!(stream.poll_ready(context), Poll::Ready(Ok(())));
        let granted = client.call("/etcdserverpb.Lease/LeaseGrant", b"lease").await;
        assert_eq!(granted.messages(), [b"lease"]);
    });
}

#[test]
fn an_upload_that_waits_for_memory_holds_back_no_renewal() {
    with_server(impatient(), async |server| {
        let mut raw = server.raw().await;
        until(|| server.connections.count() == 1).await;
        let _others = [server.fill(Kind::Requests, 0), server.fill(Kind::Buffers, 0)];
        let upload = frame(&vec![7; LARGE]);
        let window = upload[..65_000].chunks(13_000).flat_map(|it| raw_frame(0, 0, 1, it));
        let renewal = call(3, "/etcdserverpb.Lease/LeaseKeepAlive", b"lease");
        let frames = [preface(), raw_frame(1, 4, 1, &headers(PUT)), window.collect(), renewal];
        write(&mut raw, &frames.concat()).await;
        until(|| server.toy.watches.borrow().len() == 1).await;

        let (refusal, mut received) = (raw_frame(3, 0, 1, &[0, 0, 0, 7]), Vec::<u8>::new());
        while !received.windows(refusal.len()).any(|it| it == refusal) {
            let mut bytes = [0; 4096];
            let count = patiently(raw.read(&mut bytes)).await.unwrap();
            assert!(count > 0, "the connection stays open");
            received.extend(&bytes[..count]);
        }
    });
}

#[test]
fn waiting_campaigns_keep_no_reservation() {
    const ROUTE: &str = "/v3/election/campaign";
    const BYTES: usize = 200_000;
    with_server(patient(), async |server| {
        server.toy.has_gateway.set(true);
        let client = server.grpc_client().await;
        let _grpc = client.begin(CAMPAIGN, &vec![7; BYTES]).await;
        let mut http1 = server.raw().await;
        let head = format!("POST {ROUTE} HTTP/1.1\r\ncontent-length: {BYTES}\r\n\r\n");
        write(&mut http1, format!("{head}{{}}{}", " ".repeat(BYTES - 2)).as_bytes()).await;
        let mut websocket = super::gateway::websocket(&server, ROUTE).await;
        write(&mut websocket, &super::gateway::padded_message(BYTES)).await;
        until(|| server.toy.held.borrow().len() == 3).await;

        assert_eq!(server.memory().used(Kind::Requests), 0);

        let _others = server.fill(Kind::Lasting, MIB);
        let refused = client.call(CAMPAIGN, &vec![7; BYTES]).await;
        assert_eq!(refused.status(), (8, "etcdserver: too many requests"));
    });
}

#[test]
fn a_request_that_was_sent_ahead_of_the_settings_passes_an_exhausted_budget() {
    with_server(patient(), async |server| {
        let _pressure = server.fill(Kind::Buffers, 0);
        let mut raw = server.raw().await;
        write(&mut raw, &[preface(), call(1, RANGE, &[7; 16_000])].concat()).await;
        server.answer_held(1).await;
    });
}

#[test]
fn a_long_frame_of_headers_passes_although_no_buffers_are_left() {
    with_server(patient(), async |server| {
        let _pressure = server.fill(Kind::Buffers, 0);
        let block = [&headers(RANGE)[..], b"\x00\x01a\x7f\x91\x4d", &[b'a'; 10_000]].concat();
        let call = [raw_frame(1, 4, 1, &block), raw_frame(0, 1, 1, &frame(b""))].concat();
        let mut raw = server.raw().await;
        write(&mut raw, &[preface(), call].concat()).await;
        server.answer_held(1).await;
        assert_eq!(server.memory().used(Kind::Requests), 0);
    });
}

#[test]
fn renewals_that_cannot_be_answered_stay_in_their_stream() {
    for (window, expected) in [(0, 4), (65_535, 20)] {
        with_server(patient(), async |server| {
            let client =
                server.client_with(h2::client::Builder::new().initial_window_size(window)).await;
            let head = request("/etcdserverpb.Lease/LeaseKeepAlive").body(()).unwrap();
            let mut send = client.send.clone().ready().await.unwrap();
            let (_response, mut body) = send.send_request(head, false).unwrap();
            body.send_data(frame(b"lease").repeat(20).into(), false).unwrap();
            until(|| server.calls_open() == 1).await;
            let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
            std::future::poll_fn(|context| stream.poll_request(context)).await.unwrap().unwrap();
            let context = &mut Context::from_waker(std::task::Waker::noop());
            let rest = (1..20).take_while(|_| stream.poll_request(context).is_ready());
            assert_eq!(1 + rest.count(), expected);
        });
    }
}

#[test]
fn a_pause_of_the_server_does_not_make_a_new_connection_idle() {
    let tick = Duration::from_millis(5);
    with_server(Options { idle_time_min: 100 * tick, tick, ..patient() }, async |server| {
        let _others = server.fill(Kind::Connections, MIB);
        let mut raw = server.raw().await;
        until(|| server.connections.count() == 1).await;
        let before = server.connections.current_tick();
        std::thread::sleep(200 * tick);
        until(|| server.connections.current_tick() > before).await;
        write(&mut raw, &post("/a", 0)).await;
        assert!(read_all(&mut raw).await.ends_with(b"POST /a 0\n"));
    });
}

#[test]
fn waiting_campaigns_hold_back_no_other_call_of_their_connection() {
    with_server(patient(), async |server| {
        let client = server.grpc_client().await;
        let mut waiting = Vec::new();
        for count in 1..=10 {
            waiting.push(client.begin(CAMPAIGN, &[7; 60_000]).await);
            until(|| server.toy.held.borrow().len() == count).await;
        }
        let _pressure = server.press();
        assert_eq!(client.call(PUT, b"resign").await.messages(), [b"resign"]);
    });
}

#[test]
fn a_connection_with_too_many_lasting_calls_can_still_make_short_ones() {
    for path in [CAMPAIGN, WATCH] {
        with_server(patient(), async |server| {
            let client = server.grpc_client().await;
            let mut lasting = Vec::new();
            for _ in 0..100 {
                lasting.push(client.begin(path, b"").await);
            }
            until(|| server.calls_open() == 100).await;
            let _others = server.fill(Kind::Lasting, 100_000);
            // These use up the chunk that the connection has.
            for _ in 0..20 {
                lasting.push(client.begin(path, b"").await);
            }
            let refused = client.begin(path, b"").await.await.unwrap_err();
            let calls_open = server.calls_open();
            assert_eq!(refused.reason(), Some(h2::Reason::REFUSED_STREAM));
            assert_eq!(client.call(PUT, b"resign").await.messages(), [b"resign"]);
            let _renewals = client.begin("/etcdserverpb.Lease/LeaseKeepAlive", b"").await;
            until(|| server.calls_open() == calls_open + 1).await;
        });
    }
}

#[test]
fn a_closed_connection_holds_no_responses_although_its_calls_go_on() {
    let memory = Pool::new(4 * POOL_BYTES as u64);
    with_server(Options { memory, ..patient() }, async |server| {
        let stream = super::ClientIo(server.raw().await);
        let (send, connection) = h2::client::handshake(stream).await.unwrap();
        let connection = runtime::spawn_local(connection);
        let client = super::Client { send, ended: Default::default() };
        let held = client.begin(RANGE, b"").await;
        let unread = client.begin(TXN, b"5000000").await.await.unwrap();
        until(|| server.used() > 4_000_000).await;
        connection.cancel().await;
        until(|| server.used() == 0).await;
        drop((held, unread));
    });
}

#[test]
fn a_complete_request_behind_unread_responses_makes_room_for_others() {
    let memory = Pool::new(4 * POOL_BYTES as u64);
    with_server(Options { memory, ..impatient() }, async |server| {
        let client = server.client_with(&h2::client::Builder::new()).await;
        let _unread = client.begin(TXN, b"5000000").await.await.unwrap();
        let used = server.used();
        let held_back = client.begin(PUT, &vec![7; 100_000]).await;
        until(|| server.used() > used + 90_000).await;
        // The server reads in order, so it has the whole request once it has this one.
        let _later = client.begin(STREAM, b"").await.await.unwrap();
        let _others = server.fill(Kind::Requests, 100_000);
        let mut waiting = Account::new(server.memory(), 0).grant(Kind::Requests);
        std::future::poll_fn(|context| waiting.poll_resize(context, 50_000)).await.unwrap();
        assert_eq!(collect(held_back).await.unwrap().status().0, 8);
    });
}
