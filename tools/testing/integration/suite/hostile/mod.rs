//! Hostile clients. Other clients must still get responses, and the server's memory must stay
//! limited.
//!
//! Each test attacks its own server while a [`Bystander`] works on it. An attack is a function over
//! blocking sockets, which checks what the attacker itself must see (closed, reset, refused). This
//! module checks what the others must see.
//!
//! | module | the attacker |
//! |---|---|
//! | [`framing`] | sends no HTTP/2, or breaks its framing |
//! | [`floods`] | sends too many resets, pings, settings, empty frames or headers |
//! | [`calls`] | makes invalid gRPC calls, or requests that must be refused |
//! | [`long_values`] | asks for long values from many connections, under a small memory limit |
//! | [`many_connections`] | opens thousands of connections, or does not read |
//! | [`mix`] | is many stalled and greedy clients at once, under a small memory limit |

pub(crate) mod calls;
mod floods;
mod framing;
mod long_values;
mod many_connections;
mod mix;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::harness::grpc::{get_request, put_request};
use crate::harness::{Client, Program, Server, process};

/// Time after which the other client counts as blocked. The benchmark `fairness` measures its
/// delays.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Limit of an attacked server's resident memory.
const RESIDENT_MAX: u64 = 1 << 30;
/// Time for the server to close the attacker's connection.
const CLOSE_MAX: Duration = Duration::from_secs(20);

/// A normal client that detects delays.
struct Bystander {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Report>,
}

#[derive(Debug, Default)]
struct Report {
    answers: u64,
    longest: Duration,
}

impl Bystander {
    async fn start(server: &Server) -> Bystander {
        let client = Client::connect(&server.endpoint()).await;
        let stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(Self::work(client, stop.clone()));
        Bystander { stop, task }
    }

    async fn work(mut client: Client, stop: Arc<AtomicBool>) -> Report {
        let mut report = Report::default();
        // At least one round, also after a short attack.
        loop {
            let last = stop.load(Ordering::SeqCst);
            let value = report.answers.to_string();
            Self::timed(&mut report, client.put(put_request("bystander", value.as_bytes()))).await;
            let answer = Self::timed(&mut report, client.range(get_request("bystander"))).await;
            assert_eq!(answer.kvs[0].value, value, "the bystander reads what it wrote");
            if last {
                return report;
            }
        }
    }

    async fn timed<T>(
        report: &mut Report,
        call: impl Future<Output = Result<T, tonic::Status>>,
    ) -> T {
        let begin = Instant::now();
        let answer = tokio::time::timeout(ANSWER_MAX, call)
            .await
            .unwrap_or_else(|_| panic!("a bystander had no response within {ANSWER_MAX:?}"))
            .unwrap_or_else(|status| panic!("a bystander's call failed: {status:?}"));
        report.answers += 1;
        report.longest = report.longest.max(begin.elapsed());
        answer
    }

    async fn finish(self) -> Report {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

/// Runs an attack on a new server while a bystander works, and checks both. Connections that the
/// attack returns stay open until the bystander has made one more round.
async fn attack<T: Send + 'static>(name: &str, attack: impl FnOnce(&str) -> T + Send + 'static) {
    attack_server(name, Server::start_fresh(Program::Subject), attack).await;
}

async fn attack_server<T: Send + 'static>(
    name: &str,
    mut server: Server,
    attack: impl FnOnce(&str) -> T + Send + 'static,
) {
    let before = process::resident_bytes(server.pid());
    let bystander = Bystander::start(&server).await;
    let endpoint = server.endpoint();
    let begin = Instant::now();
    let outcome = tokio::task::spawn_blocking(move || attack(&endpoint)).await;
    let took = begin.elapsed();
    // First the server: if it has ended, that is the reason of any other failure.
    server.assert_running(name);
    let _open = outcome.unwrap_or_else(|error| {
        bystander.task.abort();
        std::panic::resume_unwind(error.into_panic())
    });
    let report = bystander.finish().await;
    server.assert_running(name);
    let after = process::resident_bytes(server.pid());
    let peak = process::resident_bytes_peak(server.pid());
    println!(
        "{name}: {took:.1?}; bystander: {} answers, the longest took {:.1?}; server memory: {:.1} MiB before, \
         {:.1} after, {:.1} at most",
        report.answers,
        report.longest,
        process::mib(before),
        process::mib(after),
        process::mib(peak)
    );
    assert!(peak < RESIDENT_MAX, "{name}: the server grew to {:.0} MiB", process::mib(peak));
}
