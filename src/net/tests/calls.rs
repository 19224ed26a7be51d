//! gRPC calls of well-behaved clients.

use urd_runtime as runtime;

use super::*;
use crate::options::QUEUED_BYTES_MAX;

#[test]
fn a_unary_call_is_answered() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        for message in [&b""[..], b"hello", &[5; 5000]] {
            let response = client.call(PUT, message).await;
            assert_eq!(response.http, 200);
            assert_eq!(response.headers["content-type"], "application/grpc");
            assert_eq!(response.messages(), [message]);
            assert_eq!(response.status(), (0, ""));
        }
        let statistics = server.connections.statistics().methods.method(Method::Put);
        assert_eq!(
            (statistics.started.get(), statistics.sent.get(), statistics.handled[0].get()),
            (3, 3, 3)
        );
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn a_request_in_pieces_is_assembled() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let message: Vec<u8> = (0..1_500_000u32).map(|i| i as u8).collect();
        let whole = frame(&message);
        for sizes in [&[1, 3, 1, 1][..], &[0, 5, 100], &[300_000, 0, 16_384], &[1_500_005, 0]] {
            let mut rest = whole.clone();
            let mut pieces: Vec<Bytes> = sizes.iter().map(|size| rest.split_to(*size)).collect();
            pieces.push(rest);
            let response = client.exchange(request(PUT), &pieces).await.unwrap();
            assert_eq!(response.status(), (0, ""));
            assert!(response.messages() == [&message[..]]);
        }
    });
}

#[test]
fn delayed_responses_reach_their_streams_in_any_order() {
    with_server(Options::default(), async |server| {
        // By default, `h2`'s client treats two hundred small responses at once as a flood.
        let mut builder = h2::client::Builder::new();
        builder.data_frame_budget(1 << 20);
        let client = server.client_with(&builder).await;
        let tasks: Vec<_> = (0..200)
            .map(|_| {
                let client = client.clone();
                runtime::spawn_local(async move { client.call(RANGE, b"").await })
            })
            .collect();
        until(|| server.toy.held.borrow().len() == 200).await;
        assert_eq!(server.calls_open(), 200);
        let mut held = std::mem::take(&mut *server.toy.held.borrow_mut());
        // The calls arrive in the order of the tasks.
        for (index, reply) in held.drain(..).enumerate().collect::<Vec<_>>().into_iter().rev() {
            reply.unary(encoded(index.to_string().as_bytes()));
        }
        for (index, task) in tasks.into_iter().enumerate() {
            assert_eq!(task.await.messages(), [index.to_string().as_bytes()]);
        }
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn an_error_has_only_headers_and_a_percent_encoded_text() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let response = client.call(COMPACT, b"").await;
        assert_eq!(response.status(), (11, "100%25 comp%C3%A4cted"));
        assert!(response.trailers.is_empty(), "headers and nothing else");
        assert_eq!(response.http, 200);
    });
}

#[test]
fn a_call_that_the_service_drops_is_an_internal_error() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        assert_eq!(client.call(HASH, b"").await.status().0, 13);
        assert_eq!(
            server.connections.statistics().methods.method(Method::Hash).handled[13].get(),
            1
        );
    });
}

#[test]
fn malformed_requests_get_a_status_and_the_connection_stays_open() {
    with_server(Options { message_bytes_max: 1000, ..Options::default() }, async |server| {
        let client = server.client().await;
        let good = frame(b"good");
        let cases: Vec<(http::request::Builder, Vec<Bytes>, u16, &str)> = vec![
            (
                request("/etcdserverpb.KV/Nope"),
                vec![good.clone()],
                12,
                "unknown method Nope for service etcdserverpb.KV",
            ),
            (request("/a.B/Nope"), vec![good.clone()], 12, "unknown service a.B"),
            (request("/"), vec![good.clone()], 12, "malformed method name: \"/\""),
            (
                request(PUT).header("grpc-encoding", "snappy"),
                vec![good.clone()],
                12,
                "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
            ),
            (request(PUT), vec![], 13, "grpc: no request message in the call"),
            (request(PUT), vec![good.slice(..7)], 13, "unexpected EOF"),
            (
                request(PUT),
                vec![good.clone(), good.clone()],
                13,
                "grpc: more than one request message in the call",
            ),
            (
                request(PUT),
                vec![Bytes::from_static(b"\x01\0\0\0\0")],
                13,
                "grpc: compressed flag set with identity or empty encoding",
            ),
            (
                request(PUT),
                vec![frame(&[0; 1001])],
                8,
                "grpc: received message larger than max (1001 vs. 1000)",
            ),
            (
                request(PUT).header("grpc-timeout", "5 parsecs"),
                vec![good.clone()],
                13,
                "malformed grpc-timeout: \"5 parsecs\"",
            ),
        ];
        for (request, pieces, code, text) in cases {
            let response = client.exchange(request, &pieces).await.unwrap();
            assert_eq!(response.status(), (code, text));
        }
        assert_eq!(server.toy.taken.get(), 0, "none of them reached the service");
        assert_eq!(client.call(PUT, b"good").await.messages(), [b"good"]);
        assert_eq!(server.connections.statistics().accepted.get(), 1);
    });
}

#[test]
fn a_message_that_is_too_large_is_refused_after_its_head() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(PUT).body(()).unwrap(), false).unwrap();
        // The rest of the request never arrives.
        body.send_data(Bytes::from_static(b"\0\xff\xff\xff\xff"), false).unwrap();
        let response = collect(response).await.unwrap();
        assert_eq!(response.status().0, 8);
    });
}

#[test]
fn plain_requests_are_served() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let plain = |method: &str, path: &str| {
            Request::builder().method(method).uri(format!("http://test{path}"))
        };
        let response = client.exchange(plain("GET", "/version"), &[]).await.unwrap();
        assert_eq!((response.http, &response.body[..]), (200, &b"GET /version 0\n"[..]));
        let pieces = [Bytes::from_static(b"ab"), Bytes::from_static(b"cd")];
        let response = client.exchange(plain("POST", "/v3/kv/put"), &pieces).await.unwrap();
        assert_eq!((response.http, &response.body[..]), (200, &b"POST /v3/kv/put 4\n"[..]));
        let response = client.exchange(plain("HEAD", "/version"), &[]).await.unwrap();
        assert_eq!((response.http, &response.body[..]), (200, &b""[..]));
        let response = client.exchange(plain("POST", PUT), &[frame(b"")]).await.unwrap();
        assert_eq!(response.http, 415);
        let get = request(PUT).method("GET");
        let response = client.exchange(get, &[]).await.unwrap();
        assert_eq!((response.http, response.status().0), (405, 13));
        assert_eq!(server.toy.taken.get(), 0);
    });
}

#[test]
fn a_call_ends_at_its_deadline() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let call = request(RANGE).header("grpc-timeout", "20m");
        let response = client.exchange(call, &[frame(b"")]).await.unwrap();
        assert_eq!(response.status(), (4, "context deadline exceeded"));

        let reply = server.toy.held.borrow_mut().pop_front().unwrap();
        assert!(reply.cancelled());
        assert_eq!(server.calls_open(), 1);
        reply.unary(encoded(b"too late"));
        assert_eq!(server.calls_open(), 0);
        assert_eq!(
            server.connections.statistics().methods.method(Method::Range).handled[4].get(),
            1
        );

        // The service never gets a call whose deadline has already passed.
        let call = request(RANGE).header("grpc-timeout", "0n");
        assert_eq!(client.exchange(call, &[frame(b"")]).await.unwrap().status().0, 4);
        assert_eq!(server.toy.taken.get(), 1);
        let call = request(PUT).header("grpc-timeout", "99999999H");
        assert_eq!(client.exchange(call, &[frame(b"")]).await.unwrap().status().0, 0);
    });
}

#[test]
fn an_incomplete_request_ends_at_its_deadline() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let call = request(PUT).header("grpc-timeout", "20m");
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) = send.send_request(call.body(()).unwrap(), false).unwrap();
        body.send_data(frame(b"hello").slice(..3), false).unwrap();
        assert_eq!(collect(response).await.unwrap().status().0, 4);
        assert_eq!(client.call(PUT, b"hello").await.status().0, 0);
        assert_eq!(server.toy.taken.get(), 1);
    });
}

#[test]
fn the_service_sees_that_a_call_is_cancelled() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(RANGE).body(()).unwrap(), false).unwrap();
        body.send_data(frame(b""), true).unwrap();
        until(|| !server.toy.held.borrow().is_empty()).await;
        let reply = server.toy.held.borrow_mut().pop_front().unwrap();
        assert!(!reply.cancelled());
        body.send_reset(h2::Reason::CANCEL);
        until(|| reply.cancelled()).await;
        reply.unary(encoded(b"for nobody"));
        assert!(collect(response).await.is_err());
        assert_eq!(
            server.connections.statistics().methods.method(Method::Range).handled[1].get(),
            1
        );
    });
}

#[test]
fn a_closed_connection_cancels_its_calls() {
    with_server(Options::default(), async |server| {
        let mut raw = server.raw().await;
        write(&mut raw, &hostile::preface()).await;
        write(&mut raw, &hostile::call(1, RANGE, b"")).await;
        until(|| !server.toy.held.borrow().is_empty()).await;
        let reply = server.toy.held.borrow_mut().pop_front().unwrap();
        assert!(!reply.cancelled());
        drop(raw);
        until(|| reply.cancelled()).await;
        until(|| server.connections.count() == 0).await;
        reply.unary(encoded(b"for nobody"));
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn a_stream_is_sent_at_the_callers_pace() {
    with_server(Options::default(), async |server| {
        // One stream's window does not exhaust the connection's.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 20);
        let client = server.client_with(&builder).await;
        let response = client.call(RANGE_STREAM, b"300").await;
        assert_eq!(response.messages().len(), 300);
        assert_eq!(response.status().0, 0);
        assert_eq!(client.call(RANGE_STREAM, b"0").await.status().0, 0);

        // The stream pauses if its caller does not read.
        server.toy.streamed.set(0);
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(RANGE_STREAM).body(()).unwrap(), false).unwrap();
        body.send_data(frame(b"10000"), true).unwrap();
        let response = response.await.unwrap();
        // Meanwhile other calls are served.
        assert_eq!(client.call(PUT, b"hello").await.messages(), [b"hello"]);
        // One message more than fits in the window.
        assert!(server.toy.streamed.get() * 10_000 <= 65_535 + 20_000);
        drop((response, body));
        until(|| server.toy.stream_cancelled.get() == 1).await;
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn an_idle_stream_sees_that_it_is_cancelled() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(WATCH).body(()).unwrap(), false).unwrap();
        body.send_data(frame(b""), true).unwrap();
        let response = response.await.unwrap();
        let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
        let cancelled = std::future::poll_fn(move |context| stream.poll_cancelled(context));
        let cancelled = runtime::spawn_local(async move { drop((cancelled.await, response)) });
        body.send_reset(h2::Reason::CANCEL);
        cancelled.await;
        // The service ends it without a status.
        let handled = &server.connections.statistics().methods.method(Method::HealthWatch).handled;
        assert_eq!((handled[1].get(), handled[13].get()), (1, 0));

        let call = request(WATCH).header("grpc-timeout", "20m");
        let response = client.exchange(call, &[frame(b"")]).await.unwrap();
        assert_eq!(response.status().0, 4);
        let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
        std::future::poll_fn(|context| stream.poll_cancelled(context)).await;
    });
}

#[test]
fn queued_responses_for_a_slow_reader_are_bounded() {
    with_server(Options::default(), async |server| {
        // The window has 64 KiB, and the client does not read until it has sent all requests.
        let slow = server.client().await;
        let mut responses = Vec::new();
        for _ in 0..20 {
            let mut send = slow.send.clone().ready().await.unwrap();
            let (response, mut body) =
                send.send_request(request(TXN).body(()).unwrap(), false).unwrap();
            body.send_data(frame(b"1048576"), true).unwrap();
            responses.push(response);
            // The server checks the limit between the requests.
            let received = server.connections.statistics().received_bytes.get();
            until(|| server.connections.statistics().received_bytes.get() > received).await;
        }
        let other = server.client().await;
        assert_eq!(other.call(PUT, b"hello").await.messages(), [b"hello"]);
        let taken = server.toy.taken.get() - 1;
        assert!(taken <= QUEUED_BYTES_MAX / 1_048_576 + 1, "{taken} answers of 1 MiB are queued");

        // All streams must read at once, because they share the connection's window.
        let tasks: Vec<_> = responses.into_iter().map(collect).map(runtime::spawn_local).collect();
        for task in tasks {
            let response = task.await.unwrap();
            assert_eq!((response.status().0, response.body.len()), (0, 1_048_576 + 5));
        }
        assert_eq!(server.toy.taken.get(), 21);
    });
}

#[test]
fn a_stream_waits_while_too_much_is_queued_on_its_connection() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut send = client.send.ready().await.unwrap();
        let mut ask = |path, message: &[u8]| {
            let (response, mut body) =
                send.send_request(request(path).body(()).unwrap(), false).unwrap();
            body.send_data(frame(message), true).unwrap();
            response
        };
        let watch = ask(WATCH, b"").await.unwrap();
        let mut stream = server.toy.watches.borrow_mut().pop().unwrap();
        std::future::poll_fn(|context| stream.poll_ready(context)).await.unwrap();

        let large = ask(TXN, (QUEUED_BYTES_MAX + 1_000_000).to_string().as_bytes());
        until(|| server.toy.taken.get() == 2).await;
        let is_ready = futures_lite::future::poll_once(std::future::poll_fn(|context| {
            stream.poll_ready(context)
        }));
        assert!(is_ready.await.is_none());

        let large = runtime::spawn_local(collect(large));
        std::future::poll_fn(|context| stream.poll_ready(context)).await.unwrap();
        stream.finish(Status::OK);
        assert_eq!(large.await.unwrap().status().0, 0);
        drop(watch);
    });
}

#[test]
fn a_graceful_shutdown_finishes_open_calls() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let idle = server.client().await;
        assert_eq!(idle.call(PUT, b"hello").await.status().0, 0);
        let caller = client.clone();
        let call = runtime::spawn_local(async move { caller.call(RANGE, b"").await });
        until(|| !server.toy.held.borrow().is_empty()).await;

        server.connections.drain();
        until(|| server.connections.count() == 1).await;
        until(|| idle.ended.borrow().is_some()).await;
        server.toy.respond_held(b"last");
        assert_eq!(call.await.messages(), [b"last"]);
        drop(client);
        server.connections.drained().await;

        // New connections are closed at once.
        assert_eq!(read_all(&mut server.raw().await).await, b"");
    });
}

#[test]
fn a_request_stream_is_split_into_messages() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) =
            send.send_request(request(STREAM).body(()).unwrap(), false).unwrap();
        let all = [frame(b"one"), frame(b""), frame(&[7; 40_000])].concat();
        for piece in all.chunks(9_000) {
            body.send_data(Bytes::copy_from_slice(piece), false).unwrap();
            futures_lite::future::yield_now().await;
        }
        let (_, mut recv) = response.await.unwrap().into_parts();
        let mut echoed = Vec::new();
        while echoed.len() < all.len() {
            let chunk = recv.data().await.unwrap().unwrap();
            recv.flow_control().release_capacity(chunk.len()).unwrap();
            echoed.extend_from_slice(&chunk);
        }
        assert!(echoed == all);
        body.send_data(frame(b"last"), true).unwrap();
        let last = recv.data().await.unwrap().unwrap();
        assert_eq!(last, frame(b"last"));
        assert!(recv.data().await.is_none());
        assert_eq!(recv.trailers().await.unwrap().unwrap().get("grpc-status").unwrap(), "0");
    });
}

#[test]
fn a_malformed_message_ends_its_stream_with_a_status() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        for bad in [Bytes::from_static(&[1, 0, 0, 0, 0]), frame(b"cut off").slice(..7)] {
            let response = client.exchange(request(STREAM), &[frame(b"good"), bad]).await.unwrap();
            assert_eq!(response.messages(), [b"good"]);
            assert_eq!(response.status().0, Code::Internal as u16);
        }
        assert_eq!(client.call(PUT, b"hello").await.status().0, 0);
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn a_message_in_parts_is_sent_at_the_callers_pace() {
    const MESSAGE_BYTES: usize = 1_000_000;
    const CALLS: usize = 3;
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let mut responses = Vec::new();
        for call in 0..CALLS {
            let mut send = client.send.clone().ready().await.unwrap();
            let (response, mut body) =
                send.send_request(request(WATCH).body(()).unwrap(), false).unwrap();
            body.send_data(frame(b""), true).unwrap();
            responses.push(response);
            until(|| server.toy.watches.borrow().len() == call + 1).await;
        }
        let made = Rc::new(RefCell::new([0; CALLS]));
        let mut streams = std::mem::take(&mut *server.toy.watches.borrow_mut());
        streams.iter_mut().for_each(|stream| stream.begin_message(MESSAGE_BYTES as u32));
        for (call, mut stream) in streams.into_iter().enumerate() {
            let made = Rc::clone(&made);
            runtime::spawn_local(async move {
                while made.borrow()[call] < MESSAGE_BYTES {
                    let capacity =
                        std::future::poll_fn(|context| stream.poll_capacity(context)).await;
                    let rest = MESSAGE_BYTES - made.borrow()[call];
                    let part = vec![call as u8; capacity.unwrap().min(rest).min(10_000)];
                    made.borrow_mut()[call] += part.len();
                    stream.send_part(part.into());
                    futures_lite::future::yield_now().await;
                }
                stream.finish(Status::OK);
            })
            .detach();
        }
        // Nothing is read yet, so the streams share the connection's window.
        let window = 65_535 - CALLS * Encoded::HEAD_BYTES;
        until(|| made.borrow().iter().sum::<usize>() == window).await;
        assert!(made.borrow().iter().all(|made| *made > 0), "{made:?}");

        let tasks: Vec<_> = responses.into_iter().map(collect).map(runtime::spawn_local).collect();
        for (call, task) in tasks.into_iter().enumerate() {
            let response = task.await.unwrap();
            assert_eq!(response.status().0, 0);
            assert!(response.messages() == [vec![call as u8; MESSAGE_BYTES]]);
        }
        assert_eq!(server.calls_open(), 0);
    });
}

#[test]
fn compressed_requests_get_compressed_responses() {
    with_server(Options::default(), async |server| {
        let client = server.client().await;
        let message = b"registry ".repeat(1000);
        let mut compressed = crate::gzip::compress(encoded(&message));
        compressed.frame().expect("it is small");
        let head = request(PUT).header("grpc-encoding", "gzip");
        let response = client.exchange(head, &[compressed.into_bytes()]).await.unwrap();
        assert_eq!(response.status(), (0, ""));
        assert_eq!(response.headers.get("grpc-encoding").unwrap(), "gzip");
        assert_eq!(response.body[0], 1);
        assert!(response.body.len() < 200, "{}", response.body.len());
        let echoed = crate::gzip::decompress(&response.body[5..], 1 << 20).unwrap();
        assert_eq!(echoed, message);

        // Empty messages are not compressed.
        let head = request(PUT).header("grpc-encoding", "gzip");
        let response = client.exchange(head, &[frame(b"")]).await.unwrap();
        assert_eq!((response.status(), response.messages()), ((0, ""), vec![vec![]]));

        let head = request(PUT).header("grpc-encoding", "snappy");
        let response = client.exchange(head, &[frame(b"")]).await.unwrap();
        assert_eq!(response.status().0, Code::Unimplemented as u16);
        assert_eq!(response.headers.get("grpc-accept-encoding").unwrap(), "identity,gzip");
    });
}

#[test]
fn a_metrics_address_refuses_grpc_and_serves_plain_requests() {
    with_listener(plain(Scope::Metrics), Options::default(), async |server| {
        let client = server.client().await;
        for path in [PUT, STREAM, "/no.Service/Method"] {
            let response = client.call(path, b"hello").await;
            let (code, text) = response.status();
            assert_eq!(code, Code::Unimplemented as u16, "{path}");
            assert!(text.contains("--listen-metrics-urls"), "{text}");
        }
        assert_eq!(server.toy.taken.get(), 0);
        let get = Request::get("http://test/health").body(()).unwrap();
        let (response, _) =
            client.send.clone().ready().await.unwrap().send_request(get, true).unwrap();
        assert_eq!(collect(response).await.unwrap().body, b"GET /health 0\n");
    });
}
