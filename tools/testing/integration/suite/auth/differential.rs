//! Random requests by random users to etcd and to the subject. Responses, errors and events must be
//! equal.
//!
//! Root changes users and roles all the time. Other users try to, and are refused. The requests for
//! keys and leases are those of the other [differential test](crate::differential), with the same
//! few keys, so permissions cover parts of their ranges.
//!
//! A watch is compared as long as its user could create it. After that etcd continues it, and Urd
//! must cancel it with the error that etcd returns for a new watch.
//!
//! `URD_SEED=7` runs one seed, `URD_STEPS=100000` makes it long. `URD_TEST_ETCD` names the etcd to
//! compare with. Version 3.7.1 is the reference. 3.4 checks less, so some requests are omitted with
//! it: see [`is_checked_alike`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;

use super::fixture::{self, PASSWORD};
use super::management::{self, Management, ResponseText, USERS};
use super::watcher::{Seen, Watcher};
use crate::differential::generator::{GeneratedRequest, Generator};
use crate::differential::{ComparableResponse, canonical, seeds_and_steps};
use crate::harness::{Client, Program, Server, subject_is_etcd};

/// Seeds without `URD_SEED`.
const SEEDS: [u64; 2] = [1, 2];
/// Requests per seed.
const STEPS: usize = 1000;
const WATCHES_MAX: usize = 6;
/// Time for events, and for the end of a watch.
const PATIENCE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn users_get_the_responses_and_errors_of_etcd() {
    let (seeds, steps) = seeds_and_steps(&SEEDS, STEPS);
    for seed in seeds {
        println!("seed {seed}, {steps} requests");
        Run::start(seed).await.compare(steps).await;
    }
}

/// A server, and a connection for each authenticated user.
struct Side {
    server: Server,
    guest: Client,
    sessions: BTreeMap<&'static str, Client>,
}

impl Side {
    async fn start(program: Program) -> Side {
        let server = tokio::task::spawn_blocking(move || fixture::launch(program).start());
        let server = server.await.expect("a server");
        let guest = Client::connect(&server.endpoint()).await;
        Side { server, guest, sessions: BTreeMap::new() }
    }

    /// The connection of a user, without a token if the user has not authenticated.
    fn client(&self, user: &str) -> Client {
        self.sessions.get(user).unwrap_or(&self.guest).clone()
    }

    async fn log_in(&mut self, user: &'static str) -> ResponseText {
        let session = self.guest.log_in(user, PASSWORD).await;
        let session = session.map_err(|status| (status.code(), status.message().to_owned()))?;
        self.sessions.insert(user, session);
        Ok(String::new())
    }

    async fn kill_and_restart(&mut self) {
        self.server.kill();
        self.server.restart();
        self.guest = Client::connect(&self.server.endpoint()).await;
        self.sessions.clear();
    }
}

/// The same watch on both servers.
struct Watched {
    user: &'static str,
    request: pb::WatchCreateRequest,
    etcd: Watcher,
    subject: Watcher,
}

/// Both servers and the requests of one seed.
struct Run {
    seed: u64,
    step: usize,
    rng: Rng,
    generator: Generator,
    etcd: Side,
    subject: Side,
    watches: Vec<Watched>,
    etcd_is_old: bool,
    refused: usize,
}

impl Run {
    async fn start(seed: u64) -> Run {
        let (etcd, subject) =
            tokio::join!(Side::start(Program::Etcd), Side::start(Program::Subject));
        let status = etcd.guest.clone().status(pb::StatusRequest {}).await.expect("status");
        let mut run = Run {
            seed,
            step: 0,
            rng: Rng::with_seed(seed),
            generator: Generator::new(seed),
            etcd,
            subject,
            watches: Vec::new(),
            etcd_is_old: status.version.starts_with("3.4."),
            refused: 0,
        };
        run.set_up().await;
        run
    }

    async fn set_up(&mut self) {
        for side in [&mut self.etcd, &mut self.subject] {
            let client = &mut side.guest;
            for user in USERS {
                fixture::add_user(client, user).await;
            }
            for role in ["root", "r1", "r2", "r3"] {
                fixture::add_role(client, role).await;
            }
            fixture::give_role(client, "root", "root").await;
            for (user, role) in [("amy", "r1"), ("bob", "r2"), ("cay", "r3")] {
                fixture::give_role(client, user, role).await;
            }
            let enable = pb::AuthEnableRequest {};
            fixture::do_it(client, "/etcdserverpb.Auth/AuthEnable", enable).await;
        }
        for user in USERS {
            self.log_in(user).await;
        }
    }

    async fn compare(mut self, steps: usize) {
        for step in 0..steps {
            self.step = step;
            if step == steps / 2 {
                self.restart().await;
            }
            match self.rng.u32(0..100) {
                0..=64 => self.ask().await,
                65..=87 => self.manage().await,
                88..=91 => {
                    let user = self.user();
                    self.log_in(user).await;
                }
                92..=97 => self.watch().await,
                _ => self.compare_watches().await,
            }
        }
        self.compare_watches().await;
        println!("seed {}: {} of {steps} requests were refused", self.seed, self.refused);
        // A test in which nearly all or nearly no requests are refused compares little.
        assert!(self.refused > steps / 10 && self.refused < steps * 9 / 10, "a bad mixture");
    }

    /// Kills both servers. Users and roles are kept, tokens are not.
    async fn restart(&mut self) {
        self.compare_watches().await;
        self.watches.clear();
        // Without the put and the hash, etcd changes revisions: see the other differential test.
        let put = pb::PutRequest { key: "before the kill".into(), ..Default::default() };
        self.log_in("root").await;
        self.ask_both("root", &GeneratedRequest::Put(put)).await.expect("root may put");
        self.etcd.client("root").hash(pb::HashRequest {}).await.expect("a hash of etcd");
        tokio::join!(self.etcd.kill_and_restart(), self.subject.kill_and_restart());
        for user in USERS {
            self.log_in(user).await;
        }
    }

    fn user(&mut self) -> &'static str {
        match self.rng.u32(0..40) {
            // No user authenticates with this name.
            0 => "guest",
            1..=8 => "root",
            _ => USERS[self.rng.usize(1..USERS.len())],
        }
    }

    async fn log_in(&mut self, user: &'static str) {
        let (etcd, subject) = tokio::join!(self.etcd.log_in(user), self.subject.log_in(user));
        self.equal(user, &"log in", &etcd, &subject);
    }

    /// One request for keys or leases.
    async fn ask(&mut self) {
        let operation = self.generator.operation();
        let user = self.user();
        let is_left_out = match &operation {
            // After this request etcd 3.7.1 returns the hash of revision 0 for the newest revision.
            GeneratedRequest::Compact(request) if request.revision == 0 => true,
            operation if user != "root" && has_empty_range(operation) => true,
            _ => self.etcd_is_old && user != "root" && !is_checked_alike(&operation),
        };
        if is_left_out {
            return;
        }
        if matches!(operation, GeneratedRequest::Compact(_)) {
            // A watch with `prev_kv` may find its previous values compacted.
            self.compare_watches().await;
        }
        let answer = self.ask_both(user, &operation).await;
        self.refused += usize::from(is_refusal(&answer));
        if is_token_invalid(&answer) {
            self.log_in(user).await;
        }
        self.generator.learn(&operation, &answer);
    }

    async fn ask_both(
        &mut self,
        user: &'static str,
        operation: &GeneratedRequest,
    ) -> ComparableResponse {
        let mut etcd = self.etcd.client(user);
        let mut subject = self.subject.client(user);
        let begin = Instant::now();
        loop {
            let (expected, found) = tokio::join!(
                crate::differential::ask(&mut etcd, operation.clone()),
                crate::differential::ask(&mut subject, operation.clone())
            );
            let expected = canonical::answer(operation, expected);
            let found = canonical::answer(operation, found);
            // Hashes differ while etcd still removes compacted revisions.
            let is_at_work = matches!(operation, GeneratedRequest::HashKv(_));
            if expected == found || !is_at_work || begin.elapsed() > PATIENCE {
                self.equal(user, operation, &expected, &found);
                return expected;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends a request about users and roles, mostly as root.
    async fn manage(&mut self) {
        let request = management::random(&mut self.rng);
        if self.etcd_is_old && request.differs_in_3_4() {
            return;
        }
        let user = if self.rng.u32(0..8) == 0 { self.user() } else { "root" };
        // Events that arrive while a permission is revoked may be delivered or not.
        self.compare_watches().await;
        let answer = self.manage_both(user, request.clone()).await;
        self.refused += usize::from(is_refusal(&answer));
        if is_token_invalid(&answer) {
            self.log_in(user).await;
        }
        if matches!((request, answer), (Management::Disable(_), Ok(_))) {
            self.manage_both("root", Management::Enable(pb::AuthEnableRequest {})).await.ok();
            self.log_in("root").await;
            // All tokens have expired, so their users could not create these watches now. The
            // watches continue.
            self.watches.clear();
        }
        self.end_watches().await;
    }

    async fn manage_both(&mut self, user: &'static str, request: Management) -> ResponseText {
        let mut etcd = self.etcd.client(user);
        let mut subject = self.subject.client(user);
        let (expected, found) =
            tokio::join!(request.clone().send(&mut etcd), request.clone().send(&mut subject));
        self.equal(user, &request, &expected, &found);
        expected
    }

    async fn watch(&mut self) {
        if self.watches.len() == WATCHES_MAX {
            let oldest = self.rng.usize(..WATCHES_MAX);
            self.watches.swap_remove(oldest);
        }
        let user = self.user();
        let (key, range_end, prev_kv) = self.generator.keys();
        if is_empty(&key, &range_end) || self.etcd_is_old && range_end == "\0" {
            return;
        }
        let request = pb::WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
        let etcd = self.etcd.client(user);
        let subject = self.subject.client(user);
        let (etcd, subject) = tokio::join!(
            Watcher::create(&etcd, request.clone()),
            Watcher::create(&subject, request.clone())
        );
        let expected = etcd.seen();
        let found = subject.seen();
        self.equal(user, &request, &expected, &found);
        if expected.canceled.is_none() && expected.ended.is_none() {
            self.watches.push(Watched { user, request, etcd, subject });
        } else {
            self.refused += 1;
        }
    }

    /// Waits until each watch has the same events on both servers.
    async fn compare_watches(&mut self) {
        for watched in &self.watches {
            let begin = Instant::now();
            loop {
                let expected = watched.etcd.seen();
                let found = watched.subject.seen();
                if expected == found {
                    break;
                }
                if begin.elapsed() > PATIENCE {
                    self.equal(watched.user, &watched.request, &expected, &found);
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Waits for the end of the watches that their users could not create any more.
    async fn end_watches(&mut self) {
        for watched in std::mem::take(&mut self.watches) {
            let client = self.etcd.client(watched.user);
            let mut anew = Watcher::create(&client, watched.request.clone()).await.seen();
            // A watch outlives its token, so only a new login shows whether it is still permitted.
            if anew.canceled.as_ref().is_some_and(|it| it.ends_with("invalid auth token")) {
                let Ok(client) = client.without_token().log_in(watched.user, PASSWORD).await else {
                    continue;
                };
                anew = Watcher::create(&client, watched.request.clone()).await.seen();
            }
            if anew.canceled.is_none() {
                self.watches.push(watched);
                continue;
            }
            if subject_is_etcd() {
                continue;
            }
            let begin = Instant::now();
            while watched.subject.seen().ended.is_none() && begin.elapsed() < PATIENCE {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let expected = Seen { canceled: anew.canceled, ..watched.etcd.seen() };
            let found = Seen { ended: None, ..watched.subject.seen() };
            self.equal(watched.user, &watched.request, &expected, &found);
        }
    }

    /// Fails the test if two responses differ.
    fn equal<T: PartialEq + Debug>(&self, user: &str, request: &dyn Debug, etcd: &T, subject: &T) {
        assert!(
            etcd == subject,
            "seed {}, request {}: the answers differ.\n\n{user}: {request:#?}\n\netcd: {etcd:#?}\n\n\
             subject: {subject:#?}\n\nTo repeat: URD_SEED={} cargo test --test suite auth::differential -- --ignored",
            self.seed,
            self.step,
            self.seed
        );
    }
}

/// Whether a range is empty because its end is not after its start. In etcd the permission for such
/// a range depends on the order of grants.
fn is_empty(key: &[u8], range_end: &[u8]) -> bool {
    !range_end.is_empty() && range_end != b"\0" && key >= range_end
}

fn has_empty_range(operation: &GeneratedRequest) -> bool {
    match operation {
        GeneratedRequest::Range(range) => is_empty(&range.key, &range.range_end),
        GeneratedRequest::DeleteRange(range) => is_empty(&range.key, &range.range_end),
        GeneratedRequest::Txn(txn) => has_empty_range_within(txn),
        _ => false,
    }
}

fn has_empty_range_within(txn: &pb::TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    txn.compare.iter().any(|compare| is_empty(&compare.key, &compare.range_end))
        || operations.any(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => is_empty(&range.key, &range.range_end),
            Some(Request::RequestDeleteRange(range)) => is_empty(&range.key, &range.range_end),
            Some(Request::RequestTxn(inner)) => has_empty_range_within(inner),
            _ => false,
        })
}

/// Whether etcd 3.4 checks the permissions for a request as 3.7.1 does. It ignores the keys of
/// leases, `prev_kv`, and nested transactions, and has other texts for maintenance.
fn is_checked_alike(operation: &GeneratedRequest) -> bool {
    match operation {
        GeneratedRequest::Range(_) | GeneratedRequest::DeleteRange(_) => true,
        GeneratedRequest::Put(put) => is_plain(put),
        GeneratedRequest::Txn(txn) => {
            txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
                Some(Request::RequestPut(put)) => is_plain(put),
                Some(Request::RequestTxn(_)) => false,
                _ => true,
            })
        }
        _ => false,
    }
}

fn is_plain(put: &pb::PutRequest) -> bool {
    put.lease == 0 && !put.prev_kv
}

fn is_refusal<T>(answer: &Result<T, (tonic::Code, String)>) -> bool {
    let refusals = ["permission denied", "user name is empty", "invalid auth token"];
    answer.as_ref().is_err_and(|(_, text)| refusals.iter().any(|refusal| text.ends_with(refusal)))
}

fn is_token_invalid<T>(answer: &Result<T, (tonic::Code, String)>) -> bool {
    answer.as_ref().is_err_and(|(code, _)| *code == tonic::Code::Unauthenticated)
}
