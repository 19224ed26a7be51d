//! One client that keeps to its windows, on links of many speeds and lengths, and beside others that
//! fill the pool. It puts values of several sizes, and renews many leases on the same connection.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use fastrand::Rng;
use urd_memory::{Grant, Kind, Pool};
use urd_proto::http2::frame::WINDOW_DEFAULT;

use super::uploads::open;
use super::*;
use crate::options::FLOOR_BYTES;

const POOL_BYTES: usize = 56 << 20;
const STEPS_PER_SECOND: u64 = 50;
const RENEWAL_STREAM: u32 = 1;
const RENEWAL_BYTES: usize = 10;
const RENEWALS_PER_STEP: usize = 40;
/// Others hold their memory for this long, and the client then has twice as long.
const PRESSURE_STEPS: u64 = 10 * STEPS_PER_SECOND;
/// The longest pause, and a turn for each stream on the slowest link.
const RENEWAL_STEPS_MAX: u64 = 3 * STEPS_PER_SECOND;

struct ClientStream {
    unsent: Bytes,
    window_beyond_initial: i64,
    /// The size of the put, which the client repeats when it has ended.
    value_bytes: usize,
}

#[derive(Default)]
struct Client {
    streams: BTreeMap<u32, ClientStream>,
    last_id: u32,
    /// The streams, in the order of their next turns.
    turns: VecDeque<u32>,
    initial_window: i64,
    window: i64,
    socket: Vec<u8>,
}

impl Client {
    fn put(&mut self, value_bytes: usize) {
        self.last_id += 2;
        self.socket.extend(frame(kind::HEADERS, CALL, self.last_id, &block(&[])));
        let unsent = message(value_bytes).into();
        let stream = ClientStream { unsent, window_beyond_initial: 0, value_bytes };
        self.streams.insert(self.last_id, stream);
        self.turns.push_back(self.last_id);
    }

    fn receive(&mut self, (kind, _, id, payload): (u8, u8, u32, Vec<u8>)) {
        let number = || i64::from(u32::from_be_bytes(*payload.last_chunk().unwrap()));
        match (kind, self.streams.get_mut(&id)) {
            (kind::SETTINGS, _) if payload.len() == 6 => self.initial_window = number(),
            (kind::WINDOW_UPDATE, _) if id == WHOLE_CONNECTION => self.window += number(),
            (kind::WINDOW_UPDATE, Some(stream)) => stream.window_beyond_initial += number(),
            (kind::RST_STREAM | kind::HEADERS, Some(_)) => {
                assert_ne!(id, RENEWAL_STREAM);
                let ended = self.streams.remove(&id).unwrap();
                self.turns.retain(|it| *it != id);
                self.put(ended.value_bytes);
            }
            _ => {}
        }
    }

    /// The streams take turns, as in Go's gRPC.
    fn send(&mut self, mut link_bytes: usize) {
        loop {
            let sendable = |stream: &ClientStream| {
                let window = self.window.min(self.initial_window + stream.window_beyond_initial);
                stream.unsent.len().min(link_bytes).min(window.clamp(0, 16_384) as usize)
            };
            let mut in_turn = self.turns.iter().map(|id| sendable(&self.streams[id])).enumerate();
            let Some((position, bytes)) = in_turn.find(|(_, bytes)| *bytes > 0) else { return };
            let id = self.turns[position];
            self.turns.rotate_left(position + 1);
            let stream = self.streams.get_mut(&id).unwrap();
            let chunk = stream.unsent.split_to(bytes);
            let is_last = stream.unsent.is_empty() && id != RENEWAL_STREAM;
            self.socket.extend(frame(kind::DATA, u8::from(is_last), id, &chunk));
            stream.window_beyond_initial -= bytes as i64;
            self.window -= bytes as i64;
            link_bytes -= bytes;
        }
    }
}

fn message(bytes: usize) -> Vec<u8> {
    [&Encoded::head(bytes as u32)[..], &vec![7; bytes]].concat()
}

struct Server {
    session: Session,
    buffers: Grant,
    paused_steps: u64,
    renewals: usize,
    served_sizes: Vec<usize>,
}

impl Server {
    /// Does what a connection's task does in one poll.
    fn step(&mut self, socket: &mut Vec<u8>) {
        let context = &Context::from_waker(Waker::noop());
        let mut unread = &socket[..];
        loop {
            while let Some(slot) = self.session.poll_uploads(context) {
                self.on_event(SessionEvent::RequestComplete(slot));
            }
            let partial = self.session.receive_partial_data().unwrap();
            partial.into_iter().for_each(|event| self.on_event(event));
            while let Poll::Ready(renewal) = self.session.poll_request(0, context) {
                self.renewals += usize::from(renewal.unwrap().is_ok());
            }
            self.buffers.cover(self.session.buffered_bytes());
            self.session.update_allowance();
            self.session.adjust_initial_window();
            let bytes = self.session.readable_bytes().min(unread.len()).min(65_536);
            if bytes == 0 {
                break;
            }
            let events = feed(&mut self.session, unread.split_off(..bytes).unwrap()).unwrap();
            events.into_iter().for_each(|event| self.on_event(event));
        }
        *socket = unread.to_vec();
        self.paused_steps = if socket.is_empty() { 0 } else { self.paused_steps + 1 };
        if self.paused_steps >= 2 * STEPS_PER_SECOND {
            self.session.refuse_blocking_uploads().into_iter().for_each(|it| self.on_event(it));
        }
    }

    fn on_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Opened { .. } => {}
            SessionEvent::RequestComplete(slot) => {
                self.served_sizes.push(self.session.take_request(slot).unwrap().1.unwrap().len());
                self.session.release(slot);
            }
            SessionEvent::Reset(slot) => self.session.release(slot),
            SessionEvent::Refused(_, status) => panic!("{status:?}"),
        }
    }
}

fn fill(pool: &std::sync::Arc<Pool>, kind: Kind, bytes: usize) -> Vec<Grant> {
    (0..bytes.div_ceil(65_536)).map(|_| Account::new(pool, 0).cover(kind, 65_536)).collect()
}

fn run(seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    let pool = Pool::new(POOL_BYTES as u64);
    let _crowd = fill(&pool, Kind::Connections, rng.choice([0, 2 << 20, 16 << 20]).unwrap());
    let account = Account::new(&pool, FLOOR_BYTES);
    let mut session = session_with_settings();
    (session.bounds.streams_max, session.account) = (1000, account.clone());
    open(&mut session, RENEWAL_STREAM, "/etcdserverpb.Lease/LeaseKeepAlive");
    session.take_target(0);
    let buffers = account.grant(Kind::Buffers);
    let mut server =
        Server { session, buffers, paused_steps: 0, renewals: 0, served_sizes: vec![] };

    let (initial_window, window) = (WINDOW_DEFAULT, 4 << 20);
    let mut client =
        Client { last_id: RENEWAL_STREAM, initial_window, window, ..Client::default() };
    let renewals = ClientStream { unsent: Bytes::new(), window_beyond_initial: 0, value_bytes: 0 };
    client.streams.insert(RENEWAL_STREAM, renewals);
    client.turns.push_back(RENEWAL_STREAM);
    let sizes = [100, rng.usize(2000..60_000), rng.usize(70_000..900_000)];
    for (bytes, callers_max) in sizes.into_iter().zip([8, 64, 4]) {
        (0..rng.choice([1, callers_max]).unwrap()).for_each(|_| client.put(bytes));
    }
    let (link_bytes, delay_steps) = (rng.usize(60_000..120_000), rng.usize(1..10));
    let mut on_the_way: VecDeque<_> = vec![Vec::new(); delay_steps].into();
    let (pressure_from, mut others) = (rng.u64(0..STEPS_PER_SECOND), Vec::new());

    for step in 0..3 * PRESSURE_STEPS {
        if step == pressure_from {
            let kinds = [Kind::Requests, Kind::Buffers].into_iter().filter(|_| rng.bool());
            others = kinds.flat_map(|kind| fill(&pool, kind, pool.room(kind))).collect();
        } else if step == PRESSURE_STEPS {
            others.clear();
            server.served_sizes.clear();
        }
        on_the_way.pop_front().unwrap().into_iter().for_each(|frame| client.receive(frame));
        let unsent = &mut client.streams.get_mut(&RENEWAL_STREAM).unwrap().unsent;
        *unsent =
            [unsent.to_vec(), message(RENEWAL_BYTES).repeat(RENEWALS_PER_STEP)].concat().into();
        client.send(link_bytes);
        server.step(&mut client.socket);
        on_the_way.push_back(sent(&mut server.session));
        let renewed_steps = (server.renewals / RENEWALS_PER_STEP) as u64;
        assert!(renewed_steps + RENEWAL_STEPS_MAX > step, "seed {seed}: late renewals at {step}");
    }
    for bytes in sizes {
        assert!(server.served_sizes.contains(&bytes), "seed {seed}: no put of {bytes} bytes");
    }
}

#[test]
fn renewals_go_on_and_puts_of_every_size_finish() {
    (0..40).for_each(run);
}
