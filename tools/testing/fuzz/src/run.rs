//! The fuzzing loop: changes an input of the corpus, runs it, and adds it to the corpus if the
//! outcome is new, or with `coverage` if it reached new code.
//!
//! Findings are panics, and runs that take more than [`HANG_TIME`] of CPU time. The input of a
//! finding is shortened as long as the same happens, and printed in hexadecimal. In a release
//! build, where panics abort, the process prints the first one and ends. A run that does not return
//! within [`STUCK_TIME`] ends the process too.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::thread;
use std::time::{Duration, Instant};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use fastrand::Rng;
use rustix::time::{ClockId, clock_gettime};

use super::coverage::Coverage;
use super::target::FuzzTarget;
use super::{FuzzOutcome, outcome};

/// CPU time of a run from which it is a finding.
pub const HANG_TIME: Duration = Duration::from_secs(1);
/// Time after which a run is stuck and the process ends.
const STUCK_TIME: Duration = Duration::from_secs(60);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Number of different findings after which the loop ends.
const FINDINGS_MAX: usize = 20;
/// Size of the corpus. If it is full, a new input replaces a random one.
const CORPUS_MAX: usize = 8192;
/// Maximum number of changes to an input before it is run.
const CHANGES_MAX: u32 = 6;
/// Maximum number of runs for shortening a finding.
const SHORTENING_RUNS: usize = 2000;

/// When the loop ends. Without a bound it runs until the process is killed.
#[derive(Clone, Copy, Debug, Default)]
pub struct FuzzBounds {
    pub time: Option<Duration>,
    pub executions: Option<u64>,
    /// Whether to print each new outcome.
    pub prints_outcomes: bool,
}

/// A failure of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FuzzFault {
    /// A panic, with its message and source line.
    Panic(String),
    /// A run that took this much CPU time.
    Hang(Duration),
}

impl fmt::Display for FuzzFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Panic(message) => write!(f, "panic: {message}"),
            Self::Hang(time) => write!(f, "hang: {time:?}"),
        }
    }
}

impl FuzzFault {
    /// A text that is equal for panics with the same cause, in most cases.
    fn kind(&self) -> String {
        match self {
            Self::Panic(message) => outcome::kind(message),
            Self::Hang(_) => "hang".to_owned(),
        }
    }
}

/// A fault and the input that causes it.
#[derive(Clone, Debug)]
pub struct Finding {
    pub fault: FuzzFault,
    /// The shortened input.
    pub input: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct FuzzReport {
    pub target: &'static str,
    pub seed: u64,
    pub executions: u64,
    pub elapsed: Duration,
    pub cpu_time: Duration,
    /// Number of different outcomes.
    pub outcomes: usize,
    /// The corpus at the end.
    pub corpus: Vec<Vec<u8>>,
    /// Reached edges of the control flow, and all edges of the program. `None` in a build without
    /// coverage.
    pub edges: Option<(usize, usize)>,
    /// Different findings.
    pub findings: Vec<Finding>,
}

impl fmt::Display for FuzzReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { fault, input } in &self.findings {
            write!(f, "{}", describe(self.target, self.seed, fault, input))?;
        }
        let seconds = self.elapsed.as_secs_f64();
        let cpu_seconds = self.cpu_time.as_secs_f64().max(1e-9);
        write!(
            f,
            "{}: seed {}, {} executions in {seconds:.1} s ({cpu_seconds:.1} s of CPU time, {:.0}/s), {} outcomes, \
             {} inputs in the corpus, ",
            self.target,
            self.seed,
            self.executions,
            self.executions as f64 / cpu_seconds,
            self.outcomes,
            self.corpus.len(),
        )?;
        if let Some((reached, all)) = self.edges {
            write!(f, "{reached} of {all} edges, ")?;
        }
        write!(f, "{} findings", self.findings.len())
    }
}

fn describe(target: &str, seed: u64, fault: &FuzzFault, input: &[u8]) -> String {
    format!("FOUND by {target}, seed {seed}: {fault}\n  input: {}\n", HEXLOWER.encode(input))
}

/// Parses an input as findings print it. Ignores whitespace.
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.replace(char::is_whitespace, "").as_bytes()).ok()
}

/// The run of a thread, for the panic hook.
struct Current {
    target: &'static str,
    seed: u64,
    input: Vec<u8>,
    message: Option<String>,
}

thread_local! {
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

/// Saves the messages of panics during a run. Other panics are reported as usual.
fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !CURRENT.with_borrow_mut(|current| record_panic(current.as_mut(), info)) {
                before(info);
            }
        }));
    });
}

fn record_panic(current: Option<&mut Current>, info: &PanicHookInfo<'_>) -> bool {
    let Some(Current { target, seed, input, message }) = current else { return false };
    let text = info.payload_as_str().unwrap_or("panic without a message");
    let place = info.location().map_or_else(String::new, |location| {
        // Remove the directory of cargo's registry, which depends on the machine.
        let file = location.file().rsplit_once("/src/index").map_or(location.file(), |it| it.1);
        format!(" ({file}:{})", location.line())
    });
    let text = format!("{text}{place}");
    if cfg!(panic = "abort") {
        eprint!("{}", describe(target, *seed, &FuzzFault::Panic(text.clone()), input));
    }
    *message = Some(text);
    true
}

/// Runs one input. Returns its outcome, or a panic or hang as an error.
pub fn execute(target: &dyn FuzzTarget, seed: u64, input: &[u8]) -> Result<FuzzOutcome, FuzzFault> {
    install_hook();
    let current = Current { target: target.name(), seed, input: input.to_vec(), message: None };
    CURRENT.set(Some(current));
    let begin = thread_time();
    let ran = panic::catch_unwind(AssertUnwindSafe(|| target.run(input)));
    let time = thread_time().saturating_sub(begin);
    let current = CURRENT.take();
    match ran {
        Ok(_) if time > HANG_TIME => Err(FuzzFault::Hang(time)),
        Ok(outcome) => Ok(outcome),
        Err(_) => {
            let message = current.and_then(|current| current.message);
            Err(FuzzFault::Panic(message.unwrap_or_else(|| "panic without a message".to_owned())))
        }
    }
}

/// CPU time of this thread, which does not depend on other processes.
fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or_default(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

/// Ends the process if a run is stuck.
struct Watch {
    running: Arc<Mutex<(Instant, Vec<u8>)>>,
    is_over: Arc<AtomicBool>,
}

impl Watch {
    fn new(target: &'static str, seed: u64) -> Self {
        let running = Arc::new(Mutex::new((Instant::now(), Vec::new())));
        let is_over = Arc::new(AtomicBool::new(false));
        let watch = Self { running: Arc::clone(&running), is_over: Arc::clone(&is_over) };
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(WATCH_INTERVAL);
                let Ok(running) = running.lock() else { return };
                let (since, input) = &*running;
                if since.elapsed() > STUCK_TIME && !is_over.load(Ordering::Relaxed) {
                    eprint!("{}", describe(target, seed, &FuzzFault::Hang(since.elapsed()), input));
                    process::abort();
                }
            }
        });
        watch
    }

    fn begin(&self, input: &[u8]) {
        if let Ok(mut running) = self.running.lock() {
            running.0 = Instant::now();
            running.1.clear();
            running.1.extend_from_slice(input);
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

struct Loop<'a> {
    target: &'a dyn FuzzTarget,
    seed: u64,
    random: Rng,
    watch: Watch,
    corpus: Vec<Vec<u8>>,
    outcomes: HashSet<u64>,
    coverage: Coverage,
    executions: u64,
    prints_outcomes: bool,
    known: HashSet<String>,
    findings: Vec<Finding>,
}

/// Runs the loop. `earlier` is the corpus of an earlier run.
///
/// The same seed and number of executions give the same result, except with coverage: the edges
/// that hash maps reach are random.
pub fn run(
    target: &dyn FuzzTarget,
    seed: u64,
    bounds: FuzzBounds,
    earlier: Vec<Vec<u8>>,
) -> FuzzReport {
    let begin = Instant::now();
    let cpu_time_before = thread_time();
    let mut state = Loop {
        target,
        seed,
        random: Rng::with_seed(seed),
        watch: Watch::new(target.name(), seed),
        corpus: Vec::new(),
        outcomes: HashSet::new(),
        coverage: Coverage::default(),
        executions: 0,
        prints_outcomes: bounds.prints_outcomes,
        known: HashSet::new(),
        findings: Vec::new(),
    };
    for input in target.seeds() {
        // Keep all seeds, also those with equal outcomes.
        state.corpus.push(input.clone());
        state.try_input(input);
    }
    for input in earlier {
        state.try_input(input);
    }
    while state.findings.len() < FINDINGS_MAX
        && bounds.time.is_none_or(|time| begin.elapsed() < time)
        && bounds.executions.is_none_or(|executions| state.executions < executions)
    {
        let input = state.next_input();
        state.try_input(input);
    }
    FuzzReport {
        target: target.name(),
        seed,
        executions: state.executions,
        elapsed: begin.elapsed(),
        cpu_time: thread_time().saturating_sub(cpu_time_before),
        outcomes: state.outcomes.len(),
        corpus: state.corpus,
        edges: state.coverage.edges(),
        findings: state.findings,
    }
}

impl Loop<'_> {
    fn next_input(&mut self) -> Vec<u8> {
        let Self { random, corpus, target, .. } = self;
        if corpus.is_empty() {
            corpus.push(Vec::new());
        }
        // Half of the time use one of the newest inputs, which were changed least often.
        let recent = corpus.len() / 4;
        let at = if random.bool() {
            random.usize(corpus.len() - recent - 1..corpus.len())
        } else {
            random.usize(..corpus.len())
        };
        let mut input = corpus[at].clone();
        let mut changes = 1;
        while changes < CHANGES_MAX && random.bool() {
            changes += 1;
        }
        for _ in 0..changes {
            let other = random.usize(..corpus.len());
            target.mutate(&mut input, &corpus[other], random);
        }
        input.truncate(target.bytes_max());
        input
    }

    fn try_input(&mut self, input: Vec<u8>) {
        self.executions += 1;
        self.watch.begin(&input);
        self.coverage.begin();
        let executed = execute(self.target, self.seed, &input);
        let reaches_more = self.coverage.end();
        match executed {
            Ok(outcome) => {
                let is_new = self.outcomes.insert(outcome.hash());
                if is_new && self.prints_outcomes {
                    eprintln!("{}: {outcome}", self.target.name());
                }
                // With coverage ignore new outcomes: every combination of requests can have a
                // different one.
                let is_kept = if self.coverage.edges().is_some() { reaches_more } else { is_new };
                if is_kept {
                    self.keep(input);
                }
            }
            Err(fault) => {
                if self.known.insert(fault.kind()) {
                    let finding = self.shorten(fault, input);
                    eprint!(
                        "{}",
                        describe(self.target.name(), self.seed, &finding.fault, &finding.input)
                    );
                    self.findings.push(finding);
                }
            }
        }
    }

    fn keep(&mut self, input: Vec<u8>) {
        if self.corpus.len() < CORPUS_MAX {
            self.corpus.push(input);
        } else {
            let at = self.random.usize(..self.corpus.len());
            self.corpus[at] = input;
        }
    }

    /// Removes parts of the input that the fault does not need: first with the changes of the
    /// target, which know where frames and fields end, and then ranges of bytes.
    fn shorten(&mut self, fault: FuzzFault, input: Vec<u8>) -> Finding {
        let mut finding = Finding { fault, input };
        if matches!(finding.fault, FuzzFault::Hang(_)) {
            return finding;
        }
        for _ in 0..SHORTENING_RUNS {
            let mut shorter = finding.input.clone();
            self.target.mutate(&mut shorter, &[], &mut self.random);
            if shorter.len() < finding.input.len() {
                self.replace_if_equal(&mut finding, shorter);
            }
        }
        let mut runs = SHORTENING_RUNS;
        let mut piece = finding.input.len() / 2;
        while piece > 0 && runs > 0 {
            let mut at = 0;
            while at < finding.input.len() && runs > 0 {
                runs -= 1;
                let mut shorter = finding.input.clone();
                shorter.drain(at..(at + piece).min(shorter.len()));
                if !self.replace_if_equal(&mut finding, shorter) {
                    at += piece;
                }
            }
            piece /= 2;
        }
        finding
    }

    /// Replaces the input of a finding if `shorter` causes the same fault.
    fn replace_if_equal(&self, finding: &mut Finding, shorter: Vec<u8>) -> bool {
        self.watch.begin(&shorter);
        match execute(self.target, self.seed, &shorter) {
            Err(fault) if fault.kind() == finding.fault.kind() => {
                *finding = Finding { fault, input: shorter };
                true
            }
            _ => false,
        }
    }
}
