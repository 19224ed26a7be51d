//! Imperfect networks: each situation that etcd's transport tolerates, and clones.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use futures_lite::future::{or, pending};
use futures_lite::io::split;
use futures_lite::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use urd_runtime::TcpStream;

use super::*;
use crate::{ByteStream, LocalFuture};

/// Nothing listens here.
fn refusing_address() -> PeerAddress {
    PeerAddress::plain("127.0.0.1", 1)
}

fn peer_at(id: u64, address: &PeerAddress) -> Peer {
    Peer { id: MemberId(id), addresses: vec![address.clone()] }
}

/// Serves each connection to the returned address with `serve`.
pub(super) fn listen(serve: impl AsyncFn(TcpStream) + 'static) -> PeerAddress {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = Rc::new(serve);
    host().spawn(Box::pin(async move {
        while let Ok(accepted) = listener.accept().await {
            let serve = Rc::clone(&serve);
            host().spawn(Box::pin(async move { serve(accepted.bind_to_executor()).await }));
        }
    }));
    PeerAddress::plain("127.0.0.1", port)
}

/// Connections to this address hang.
fn silent_address() -> PeerAddress {
    listen(async |_stream| pending().await)
}

/// Copies both directions, with a `pause` before every 8 KiB or less.
pub(super) async fn forward(client: impl ByteStream, to: &PeerAddress, pause: Duration) {
    async fn copy(
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        pause: Duration,
    ) {
        let mut buffer = vec![0; 8192];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            runtime::sleep(pause).await;
            if to.write_all(&buffer[..read]).await.is_err() {
                break;
            }
            to.flush().await.ok();
        }
    }
    let (from_server, to_server) = split(dialler(&host(), None).connect(to).await.unwrap());
    let (from_client, to_client) = split(client);
    or(copy(from_client, to_server, pause), copy(from_server, to_client, pause)).await;
}

/// Sends messages, a request and a snapshot from each of the members 1 and 2 to the other.
pub(super) async fn exchange_everything(one: &Member, two: &Member) {
    until_connected(one, two).await;
    for (sender, from, receiver, to) in [(one, 1, two, 2), (two, 2, one, 1)] {
        for message in [heartbeat(from, to, 1), append(from, to, 1, 10)] {
            until("a message arrives", || {
                sender.transport.send(vec![message.clone()]);
                receiver.recorder.messages.take().contains(&message)
            })
            .await;
        }
        let response = sender.transport.request(MemberId(to), ECHO, "hello".into(), PATIENCE);
        assert_eq!(response.await.unwrap(), "hello");
        let mut chunk = Some(Bytes::from("data"));
        let next = async |_| Ok(chunk.take());
        assert_eq!(sender.transport.send_snapshot(MemberId(to), "take".into(), next).await, Ok(()));
    }
}

async fn until_refused(member: &Member, reason: RefusalReason) {
    until("a refusal", || member.recorder.refusals.take().iter().any(|it| it.reason == reason))
        .await;
}

/// Addresses that refuse, hang, or belong to another member or cluster now.
fn wrong_addresses() -> ([Member; 2], [PeerAddress; 4]) {
    let others =
        [Member::new(options(9, 3)), Member::new(TransportOptions { seed: 1, ..options(8, 2) })];
    let [other_member, other_cluster] = others.each_ref().map(|other| other.address.clone());
    (others, [refusing_address(), silent_address(), other_member, other_cluster])
}

#[test]
fn one_direction_is_enough() {
    run(async {
        let (_others, addresses) = wrong_addresses();
        // The last address leads the member to itself.
        for recorded in addresses.into_iter().map(Some).chain([None]) {
            let one = Member::new(options(9, 1));
            let recorded = recorded.unwrap_or_else(|| one.address.clone());
            let two = Member::new(options(9, 2));
            introduce(&one, &two, &[one.peer(1), peer_at(2, &recorded)]);
            exchange_everything(&one, &two).await;
        }
    });
}

#[test]
fn one_working_url_among_wrong_ones_is_enough() {
    run(async {
        let (_others, wrong) = wrong_addresses();
        let one = Member::new(options(9, 1));
        let two = Member::new(options(9, 2));
        let addresses = wrong.into_iter().chain([two.address.clone()]).collect();
        introduce(
            &one,
            &two,
            &[peer_at(1, &refusing_address()), Peer { id: MemberId(2), addresses }],
        );
        exchange_everything(&one, &two).await;
    });
}

#[test]
fn an_update_to_a_wrong_url_and_repeated_updates_break_nothing() {
    run(async {
        let (one, two) = pair();
        until_connected(&one, &two).await;
        let since = one.transport.connected_since(MemberId(2));
        for _ in 0..2 {
            introduce(&one, &two, &[one.peer(1), peer_at(2, &refusing_address())]);
        }
        one.transport.send(vec![heartbeat(1, 0, 1), heartbeat(1, 7, 1)]);
        exchange_everything(&one, &two).await;
        assert_eq!(one.transport.connected_since(MemberId(2)), since);
    });
}

#[test]
fn an_unknown_member_is_accepted_if_it_is_ahead_and_no_listed_member_leads() {
    run(async {
        let one = Member::new(options(9, 1));
        let two = Member::new(options(9, 2));
        two.transport.set_peers(&[one.peer(1)]);
        until_refused(&two, RefusalReason::Unknown).await;
        two.recorder.applied.set(5);
        one.recorder.leader.set(Some(MemberId(1)));
        for _ in 0..3 {
            until_refused(&two, RefusalReason::Unknown).await;
        }
        one.recorder.leader.set(None);
        exchange_everything(&one, &two).await;

        let since = one.transport.connected_since(MemberId(2));
        one.transport.set_peers(&[peer_at(3, &refusing_address())]);
        one.transport.set_peers(&[two.peer(2)]);
        assert_eq!(one.transport.connected_since(MemberId(2)), since);
    });
}

#[test]
fn a_clone_is_refused_and_leaves_no_trace() {
    run(async {
        let (one, two) = pair();
        until_connected(&one, &two).await;
        let since = one.transport.connected_since(MemberId(2));
        let clone = Member::new(TransportOptions { seed: 1, ..options(9, 2) });
        clone.transport.set_peers(&[one.peer(1)]);
        clone.transport.send(vec![heartbeat(2, 1, 1)]);
        until_refused(&clone, RefusalReason::Duplicate).await;
        assert_eq!(one.transport.connected_since(MemberId(2)), since);
        assert!(one.recorder.messages.borrow().is_empty());
        let recorded = two.peer(2).addresses;
        assert_eq!(clone.transport.is_own_address(&recorded).await, Some(false));
        assert_eq!(two.transport.is_own_address(&recorded).await, Some(true));
    });
}

#[test]
fn the_process_at_the_recorded_address_replaces_a_clone_even_if_it_cannot_dial() {
    run(async {
        let one = Member::new(options(9, 1));
        let two = Member::new(options(9, 2));
        let clone = Member::new(TransportOptions { seed: 1, ..options(9, 2) });
        let is_up = Rc::new(Cell::new(false));
        let forwards = Rc::clone(&is_up);
        let real = two.address.clone();
        let recorded = listen(async move |stream| {
            if forwards.get() {
                forward(stream, &real, Duration::ZERO).await;
            }
        });
        introduce(&one, &clone, &[one.peer(1), peer_at(2, &recorded)]);
        until_connected(&one, &clone).await;
        two.transport.set_peers(&[peer_at(1, &refusing_address())]);
        is_up.set(true);
        until_refused(&clone, RefusalReason::Duplicate).await;
        exchange_everything(&one, &two).await;
    });
}

#[test]
fn the_end_of_a_second_control_connection_leaves_the_first_one_counted() {
    run(async {
        let (one, two) = pair();
        until_connected(&one, &two).await;
        let hello = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(9),
            from: MemberId(2),
            to: MemberId(1),
            purpose: ConnectionPurpose::Control,
        };
        let (verdict, _, mut reader, writer) = greet(&one.address, hello).await;
        assert_eq!(verdict, PeerFrameKind::Welcome);
        writer.close().await;
        until_closed(&mut reader).await;
        assert!(one.transport.connected_since(MemberId(2)).is_some());
    });
}

#[test]
fn a_frame_may_take_longer_than_all_timeouts_and_is_not_repeated_meanwhile() {
    run(async {
        let timeout = Duration::from_secs(3);
        let member = |id| {
            Member::new(TransportOptions {
                silence_max: timeout,
                stall_max: timeout,
                queue_bytes_max: 64 << 20,
                ..options(9, id)
            })
        };
        let one = member(1);
        let two = member(2);
        let real = two.address.clone();
        let narrow = listen(async move |stream| forward(stream, &real, timeout / 100).await);
        introduce(&one, &two, &[peer_at(1, &refusing_address()), peer_at(2, &narrow)]);
        let large = append(1, 2, 1, 130 * 8192);
        let small = append(1, 2, 2, 10);
        one.transport.send(vec![large.clone(), large.clone(), large.clone(), small.clone()]);
        until("the last one arrives", || two.recorder.messages.borrow().contains(&small)).await;
        assert!(two.recorder.messages.take() == [large, small]);
        assert_eq!(one.transport.traffic(MemberId(2)).unwrap().failures, 0);
    });
}

#[test]
fn a_large_append_is_repeated_once_it_has_arrived() {
    run(async {
        let (one, two) = pair();
        until("a copy arrives", || {
            one.transport.send(vec![append(1, 2, 1, 10_000)]);
            two.recorder.messages.borrow().len() > 1
        })
        .await;
    });
}

#[test]
fn a_disk_that_cannot_record_the_peer_does_not_keep_it_out() {
    run(async {
        let (one, two) = pair();
        one.recorder.is_disk_full.set(true);
        exchange_everything(&one, &two).await;
    });
}

#[test]
fn a_stop_does_not_wait_for_a_hanging_dial() {
    run(async {
        let one = Member::new(options(9, 1));
        one.transport.set_peers(&[peer_at(2, &silent_address())]);
        one.transport.send(vec![heartbeat(1, 2, 1)]);
        assert_eq!(futures_lite::future::poll_once(one.transport.stop()).await, Some(()));
    });
}

#[test]
fn a_proxy_that_passes_no_upgrade_is_named() {
    run(async {
        for status in [400, 426, 502, 503] {
            let proxy = listen(async move |mut stream| {
                stream.write_all(format!("HTTP/1.1 {status} No\r\n\r\n").as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.ok();
            });
            let error = ask_once(&proxy, ECHO, Bytes::new()).await.unwrap_err().to_string();
            assert!(error.contains("an HTTP proxy between members must"), "{error}");
        }
    });
}

/// Takes longer than this for each name lookup, and drops all packets of IPv6.
struct SlowHost(Duration);

impl PeerHost for SlowHost {
    fn now(&self) -> Instant {
        RuntimeHost.now()
    }

    fn sleep_until(&self, deadline: Instant) -> LocalFuture<()> {
        RuntimeHost.sleep_until(deadline)
    }

    fn spawn(&self, task: LocalFuture<()>) {
        RuntimeHost.spawn(task);
    }

    fn resolve(&self, _: &str, port: u16) -> LocalFuture<io::Result<Vec<SocketAddr>>> {
        let addresses = vec![(Ipv6Addr::LOCALHOST, port).into(), ([127, 0, 0, 1], port).into()];
        Box::pin(urd_base::race::after(runtime::sleep(self.0), Ok(addresses)))
    }

    fn connect(
        &self,
        remote: SocketAddr,
        local: Option<IpAddr>,
    ) -> LocalFuture<io::Result<Box<dyn ByteStream>>> {
        if remote.is_ipv6() { Box::pin(pending()) } else { RuntimeHost.connect(remote, local) }
    }

    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn ByteStream>> {
        RuntimeHost.connect_unix(path)
    }
}

#[test]
fn a_slow_name_and_a_dead_address_family_do_not_use_up_the_timeout() {
    run(async {
        let timeout = Duration::from_secs(2);
        let host: Rc<dyn PeerHost> = Rc::new(SlowHost(timeout));
        let one = Member::new(options(9, 1));
        let addresses = one.peer(1).addresses;
        let response = request_once(&host, &addresses, None, ECHO, "hello".into(), timeout).await;
        assert_eq!(response.unwrap(), "hello");
    });
}

#[test]
fn an_append_is_acknowledged_on_its_connection_if_the_peer_knows_the_identity() {
    run(async {
        for has_new_identity in [false, true] {
            let two = Member::new(options(9, 2));
            two.transport.set_peers(&[peer_at(1, &refusing_address())]);
            let hello = Hello {
                supported_versions: SUPPORTED_VERSIONS,
                cluster: ClusterId(9),
                from: MemberId(1),
                to: MemberId(2),
                purpose: ConnectionPurpose::Bulk,
            };
            let (kind, _, mut reader, writer) = greet(&two.address, hello).await;
            assert_eq!(kind, PeerFrameKind::Welcome);
            let mut has_message_before_pong = async || {
                writer
                    .write_frame(PeerFrameKind::Ping, &[0; frame::PING_BYTES], PATIENCE)
                    .await
                    .unwrap();
                loop {
                    match reader.read_frame(PATIENCE).await.unwrap() {
                        (PeerFrameKind::Message, _) => return true,
                        (PeerFrameKind::Pong, body) if !body.is_empty() => return false,
                        _ => {}
                    }
                }
            };
            assert!(!has_message_before_pong().await);
            if has_new_identity {
                two.transport.show_identity();
            }
            two.transport.send(vec![Message {
                msg_type: MessageType::MsgAppendResponse,
                ..heartbeat(2, 1, 0)
            }]);
            assert_eq!(has_message_before_pong().await, !has_new_identity);
        }
    });
}

#[test]
fn a_reused_timer_waits_for_its_latest_deadline() {
    run(async {
        let mut timer = crate::host::ReusedTimer::default();
        for earlier_wait in [Duration::ZERO, 100 * PATIENCE] {
            let now = Instant::now();
            futures_lite::future::poll_once(timer.wait(&RuntimeHost, now + earlier_wait, PATIENCE))
                .await;
            let deadline = now + Duration::from_millis(20);
            runtime::within(PATIENCE, timer.wait(&RuntimeHost, deadline, PATIENCE)).await.unwrap();
            assert!(Instant::now() >= deadline);
        }
    });
}
