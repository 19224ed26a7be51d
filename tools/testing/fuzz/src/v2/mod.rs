//! Target `v2`: requests to the v2 API over HTTP/1.1, which are applied to a store.
//!
//! The first byte of an input selects the state of the member ([`state`]). Steps follow: a byte for
//! the connection ([`who`]), two for the length, and the bytes that the client sends. So requests
//! can arrive in pieces or together, and a connection can wait for changes by another one. Only a
//! special step advances the time.
//!
//! A client parses the responses. They must be valid HTTP, and valid JSON if their content type is
//! JSON.

mod dictionary;
mod request;
mod responses;
mod seeds;
mod step;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use fastrand::Rng;
use http::Method;
use serde_json::Value;
use urd_api::node::{StateAccess, Tasks};
use urd_net::http1_probe::{self, ProbeClient};
use urd_rpc::{Body, Call, Scope, Service};
use urd_store::command::Command;

use self::request::RequestParts;
use self::responses::{Head, ResponseParser, ResponsePiece};
use self::step::{InputStep, STEPS_MAX, encode, state, steps, who};
use super::raftless_member::RaftlessMember;
use super::target::FuzzTarget;
use super::{FuzzOutcome, mutate};

/// Maximum size of a body, low enough for inputs to reach it.
const BODY_BYTES_MAX: usize = 8192;
const CONNECTIONS: usize = 4;
/// Words of an error that are part of the outcome. Later ones can be names from the request.
const WORDS: usize = 2;

pub struct V2Target {
    /// Commands that were applied before, by [`state`].
    states: Vec<Vec<Command>>,
}

impl V2Target {
    pub fn new() -> Self {
        Self { states: (0..state::ALL).map(seeds::commands).collect() }
    }
}

impl FuzzTarget for V2Target {
    fn name(&self) -> &'static str {
        "v2"
    }

    fn about(&self) -> &'static str {
        "a state, then steps: who (0x80: time), the length (u16) of what it sends, HTTP/1.1"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        seeds::all()
    }

    fn mutate(&self, input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        let Some((&first, rest)) = input.split_first() else {
            return mutate::bytes(input, other, random);
        };
        if random.u8(..16) == 0 {
            return mutate::bytes(input, other, random);
        }
        let first = if random.u8(..16) == 0 { random.u8(..state::ALL) } else { first };
        let mut steps = steps(rest);
        let others = self::steps(other.get(1..).unwrap_or_default());
        if steps.is_empty() || random.u8(..4) == 0 {
            mutate::list(&mut steps, &others, random);
        } else {
            let at = random.usize(..steps.len());
            change(&mut steps[at], &others, random);
        }
        *input = encode(first, &steps);
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let mut outcome = FuzzOutcome::default();
        let (&first, rest) = input.split_first().unwrap_or((&0, &[]));
        let member = RaftlessMember::with(&self.states[usize::from(first % state::ALL)]);
        let mut connections: [Option<Connection>; CONNECTIONS] = Default::default();
        for step in steps(rest).into_iter().take(STEPS_MAX) {
            if step.who & who::TIME != 0 {
                member.pass(step.seconds());
            } else {
                let place = &mut connections[usize::from(step.who) % CONNECTIONS];
                let connection = match place {
                    Some(connection) if !connection.has_ended.get() => connection,
                    place => place.insert(Connection::open(&member)),
                };
                connection.client.send(&step.bytes);
                if step.who & who::LEAVES != 0 {
                    connection.client.close();
                }
            }
            member.work();
            for connection in connections.iter_mut().flatten() {
                connection.read(&member, &mut outcome);
            }
        }
        outcome.count("waiting", member.v2_waiters());
        member.forget_tasks();
        assert_eq!(member.v2_waiters(), 0, "closed connections must not wait");
        let faults = member.faults();
        assert!(faults.is_empty(), "the store is inconsistent: {faults:?}");
        outcome
    }
}

fn change(step: &mut InputStep, others: &[InputStep], random: &mut Rng) {
    let other = others.get(random.usize(..others.len().max(1))).map_or(&[][..], |it| &it.bytes);
    match (random.u8(..12), RequestParts::parse(&step.bytes)) {
        (0, _) => {
            let connection = random.u8(..4);
            step.who = connection | [0, 0, 0, who::LEAVES, who::TIME][random.usize(..5)];
        }
        (1, _) | (_, None) => mutate::bytes(&mut step.bytes, other, random),
        (2, _) => {
            let request = seeds::request(random);
            // Append the request, or replace the others.
            if random.bool() {
                step.bytes.clear();
            }
            step.bytes.extend(request);
        }
        (_, Some(mut request)) => {
            request.change(&RequestParts::parse(other).unwrap_or_default(), random);
            step.bytes = request.encode();
        }
    }
}

struct Connection {
    client: ProbeClient,
    has_ended: Rc<Cell<bool>>,
    methods: Rc<RefCell<VecDeque<Method>>>,
    reader: ResponseParser,
    /// The response that is being read.
    response: Option<Response>,
}

/// Serves one connection, and saves the methods of its requests.
struct Front {
    member: Rc<RaftlessMember>,
    methods: Rc<RefCell<VecDeque<Method>>>,
}

impl Service for Front {
    fn call(self: &Rc<Self>, _: Call) {
        unreachable!("HTTP/1.1 has no calls");
    }

    async fn http(
        self: &Rc<Self>,
        scope: Scope,
        client: &Rc<urd_rpc::ClientInfo>,
        request: http::Request<Bytes>,
    ) -> http::Response<Body> {
        self.methods.borrow_mut().push_back(request.method().clone());
        urd_api::http::serve(&self.member.shard, scope, client, request).await
    }
}

impl Connection {
    fn open(member: &Rc<RaftlessMember>) -> Self {
        let client = ProbeClient::default();
        let methods = Rc::default();
        let front = Rc::new(Front { member: Rc::clone(member), methods: Rc::clone(&methods) });
        let served = http1_probe::serve(&client, front, BODY_BYTES_MAX);
        let has_ended = Rc::new(Cell::new(false));
        let ended = Rc::clone(&has_ended);
        member.shard.spawn(async move {
            served.await;
            ended.set(true);
        });
        Self { client, has_ended, methods, reader: ResponseParser::default(), response: None }
    }

    fn read(&mut self, member: &RaftlessMember, outcome: &mut FuzzOutcome) {
        let methods = &self.methods;
        let received = self.reader.read(&self.client.take(), || methods.borrow_mut().pop_front());
        for received in received {
            match received {
                ResponsePiece::Head(head) => {
                    head.check(member.shard.published().view.v2_index());
                    self.response = Some(Response::new(head));
                }
                ResponsePiece::Piece(piece) => {
                    let response = self.response.as_mut().expect("a head before the body");
                    response.read(&piece);
                }
                ResponsePiece::End => {
                    let response = self.response.take().expect("a head before the end");
                    outcome.part(&response.part);
                }
            }
        }
        if let Some(Response { part, .. }) = &self.response {
            outcome.part(part);
        }
    }
}

/// The received part of a response.
struct Response {
    head: Head,
    /// The index of the last event.
    index: u64,
    part: FuzzOutcome,
}

impl Response {
    fn new(head: Head) -> Self {
        let mut part = FuzzOutcome::default();
        part.add_word(head.method.as_ref().map_or("?", |method| method.as_str()));
        part.add_word(&head.status.to_string());
        Self { head, index: 0, part }
    }

    fn read(&mut self, piece: &[u8]) {
        if self.head.content_type.as_deref() != Some("application/json") {
            let text = String::from_utf8_lossy(piece);
            return self.part.add_word(&words(&text));
        }
        for value in responses::json(piece) {
            self.describe(&value);
            if self.head.is_endless() {
                let index = value["node"]["modifiedIndex"].as_u64();
                let index = index.expect("an event has an index");
                assert!(index > self.index, "event {index} follows event {}", self.index);
                self.index = index;
            }
        }
    }

    fn describe(&mut self, value: &Value) {
        let Value::Object(fields) = value else { return self.part.add_word("no object") };
        for (name, value) in fields {
            match value {
                Value::String(text) if name == "action" => self.part.once(text),
                Value::String(text) => self.part.once(&format!("{name}:{}", words(text))),
                Value::Number(number) if name == "errorCode" => {
                    self.part.add_word(&number.to_string())
                }
                Value::Object(below) => {
                    let below: Vec<&str> = below.keys().map(String::as_str).collect();
                    self.part.once(&format!("{name}:{}", below.join(",")));
                }
                _ => self.part.once(name),
            }
        }
    }
}

fn words(text: &str) -> String {
    let is_word = |word: &&str| word.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b':');
    let words: Vec<&str> = text.split(' ').take(WORDS).take_while(is_word).collect();
    words.join("_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(state: u8, steps: &[(u8, &str)]) -> String {
        let steps: Vec<InputStep> = steps
            .iter()
            .map(|(who, text)| InputStep { who: *who, bytes: text.as_bytes().to_vec() })
            .collect();
        V2Target::new().run(&encode(state, &steps)).to_string()
    }

    #[test]
    fn inputs_are_steps() {
        let steps = [
            InputStep { who: 1, bytes: b"GET".to_vec() },
            InputStep { who: who::TIME, bytes: vec![2, 1] },
            InputStep { who: 0, bytes: Vec::new() },
        ];
        let bytes = encode(5, &steps);
        let read = self::steps(&bytes[1..]);
        assert_eq!((read.len(), bytes[0]), (3, 5));
        assert_eq!((read[0].who, &read[0].bytes[..], read[1].seconds()), (1, &b"GET"[..], 258));
    }

    #[test]
    fn a_waiting_client_receives_changes_by_another_one() {
        let waits = "GET /v2/keys/x?wait=true&stream=true HTTP/1.1\r\nHost: a\r\n\r\n";
        let sets = "PUT /v2/keys/x?value=1&ttl=5 HTTP/1.1\r\nHost: a\r\n\r\n";
        let outcome = run(0, &[(0, waits), (1, sets), (who::TIME, "\u{9}\0")]);
        for expected in ["set", "expire", "waiting=1", "GET_200", "PUT_201"] {
            assert!(outcome.contains(expected), "{outcome}");
        }
        let outcome = run(0, &[(0, waits), (who::LEAVES, "")]);
        assert!(outcome.contains("waiting=0"), "{outcome}");
    }

    #[test]
    fn requests_need_permissions_if_authentication_is_enabled() {
        let sets = "PUT /v2/keys/x?value=1 HTTP/1.1\r\nHost: a\r\n";
        let guest = format!("{sets}\r\n");
        let root = format!("{sets}Authorization: Basic cm9vdDpwdw==\r\n\r\n");
        let outcome = run(state::AUTH, &[(0, &guest)]);
        assert!(outcome.contains("PUT_401_cause:Insufficient_credentials"), "{outcome}");
        let outcome = run(state::AUTH, &[(0, &root)]);
        assert!(outcome.contains("PUT_201"), "{outcome}");
        let outcome = run(state::NO_SPACE, &[(0, &guest)]);
        assert!(outcome.contains("PUT_500"), "{outcome}");
    }
}
