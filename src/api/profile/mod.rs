//! Records CPU profiles of this process in the format of Google's `pprof`, which `go tool pprof`
//! reads.
//!
//! During a recording, a timer of the kernel interrupts the running threads after every 10 ms of
//! CPU time, as in Go, and the crate `pprof` saves their stacks. Waiting threads are not
//! interrupted. Addresses are resolved to functions after the recording. Without a recording,
//! nothing is set up.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use indexmap::IndexSet;
use pprof::{ProfilerGuardBuilder, UnresolvedReport};
use prost::Message;
use thiserror::Error;
use tokio::sync::{Mutex, oneshot};

use self::format::{Function, Label, Line, Location, Mapping, Profile, Sample, ValueType};

mod format;

const SAMPLES_PER_CPU_SECOND: i32 = 100;
const PERIOD_NANOSECONDS: i64 = 1_000_000_000 / SAMPLES_PER_CPU_SECOND as i64;

/// Id of the only memory mapping in a pprof profile. Shared libraries are treated as part of the
/// binary.
const MAPPING_ID: u64 = 1;

/// The signal handler that saves the stacks. Its own frames are on top of each stack.
const SIGNAL_HANDLER: &str = "perf_signal_handler";

/// Locked while a profile is being recorded.
static RECORDING: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Error)]
pub enum ProfileError {
    #[error("cpu profiling already in use")]
    InUse,
    /// The profiler, its thread or its temporary file cannot be created.
    #[error("start the profiler: {0}")]
    Start(String),
    /// The recorded stacks cannot be read back.
    #[error("read the profile: {0}")]
    Read(String),
}

/// Records a gzip-compressed profile of the whole process for `duration`. Dropping the future ends
/// the recording.
pub async fn record(duration: Duration) -> Result<Vec<u8>, ProfileError> {
    let recording_lock = RECORDING.try_lock().map_err(|_| ProfileError::InUse)?;
    let (profile_sender, profile_receiver) = oneshot::channel();
    // If the caller drops the future, `_caller` is dropped, which makes the recording thread stop
    // early.
    let (_caller, caller_is_gone) = mpsc::channel::<()>();
    let thread = urd_base::thread::spawn("urd-profile", move || {
        let wait_for_duration =
            || caller_is_gone.recv_timeout(duration) == Err(RecvTimeoutError::Timeout);
        let recorded = record_blocking(wait_for_duration);
        drop(recording_lock);
        profile_sender.send(recorded).ok();
    });
    thread.map_err(|error| ProfileError::Start(error.to_string()))?;
    profile_receiver
        .await
        .unwrap_or_else(|_| Err(ProfileError::Read("the thread has ended".to_owned())))
}

/// Records a profile of the process until `wait` returns. Returns no bytes if `wait` returns false.
fn record_blocking(wait: impl FnOnce() -> bool) -> Result<Vec<u8>, ProfileError> {
    // Skip samples in libgcc and the vDSO, whose stacks cannot be unwound safely in a signal
    // handler.
    let profiler = ProfilerGuardBuilder::default()
        .frequency(SAMPLES_PER_CPU_SECOND)
        .blocklist(&["libgcc", "vdso"])
        .build();
    let profiler = profiler.map_err(|error| ProfileError::Start(error.to_string()))?;
    if !wait() {
        return Ok(Vec::new());
    }
    let report = profiler.report().build_unresolved();
    drop(profiler);
    let report = report.map_err(|error| ProfileError::Read(error.to_string()))?;
    encode(&report).map_err(|error| ProfileError::Read(error.to_string()))
}

/// Resolves the sampled stacks to functions, and encodes them as a gzip-compressed profile for
/// `go tool pprof`.
fn encode(report: &UnresolvedReport) -> io::Result<Vec<u8>> {
    let mut tables = Tables::default();
    // The pprof format requires the empty string as the first entry of the string table.
    tables.intern_string("");
    let count_type =
        ValueType { r#type: tables.intern_string("samples"), unit: tables.intern_string("count") };
    let cpu_time_type = ValueType {
        r#type: tables.intern_string("cpu"),
        unit: tables.intern_string("nanoseconds"),
    };
    let thread_label = tables.intern_string("thread");
    let mut samples_of_stacks = Vec::with_capacity(report.data.len());
    for (stack, count) in &report.data {
        let name = stack.thread_name.get(..stack.thread_name_length).unwrap_or_default();
        let count = i64::try_from(*count).unwrap_or(i64::MAX);
        samples_of_stacks.push(Sample {
            location_id: tables.resolve_stack(&stack.frames),
            value: vec![count, count.saturating_mul(PERIOD_NANOSECONDS)],
            label: vec![Label {
                key: thread_label,
                str: tables.intern_string(&String::from_utf8_lossy(name)),
            }],
        });
    }
    let nanoseconds = |duration: Duration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    let started = report.timing.start_time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let binary_path = std::env::current_exe().unwrap_or_default();
    let mapping = Mapping {
        id: MAPPING_ID,
        memory_limit: u64::MAX,
        filename: tables.intern_string(&binary_path.to_string_lossy()),
        has_functions: true,
        has_filenames: true,
        has_line_numbers: true,
        has_inline_frames: true,
    };
    let functions = tables.functions.into_iter().zip(1..);
    let profile = Profile {
        sample_type: vec![count_type, cpu_time_type],
        sample: samples_of_stacks,
        mapping: vec![mapping],
        location: tables.location_table,
        function: functions.map(|((name, filename), id)| Function { id, name, filename }).collect(),
        string_table: tables.strings.into_iter().collect(),
        time_nanos: nanoseconds(started),
        duration_nanos: nanoseconds(report.timing.duration),
        period_type: Some(cpu_time_type),
        period: PERIOD_NANOSECONDS,
    };
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&profile.encode_to_vec())?;
    encoder.finish()
}

#[derive(Clone, Copy)]
enum Resolved {
    Handler,
    /// No known function, such as code of the kernel.
    Unknown,
    /// An id in the table of locations.
    Location(u64),
}

/// The strings, functions and locations of a pprof profile, referred to by number. Ids of locations
/// and functions begin at 1.
#[derive(Default)]
struct Tables {
    strings: IndexSet<String>,
    /// The name and the file of each function, as numbers of strings.
    functions: IndexSet<(i64, i64)>,
    resolved_by_address: HashMap<usize, Resolved>,
    location_table: Vec<Location>,
}

impl Tables {
    fn intern_string(&mut self, text: &str) -> i64 {
        self.strings.insert_full(text.to_owned()).0 as i64
    }

    fn intern_function(&mut self, name: &str, file: &str) -> u64 {
        let name = self.intern_string(name);
        let filename = self.intern_string(file);
        self.functions.insert_full((name, filename)).0 as u64 + 1
    }

    /// Resolves the frames of a sampled stack to pprof location ids, innermost first.
    fn resolve_stack(&mut self, frames: &[backtrace::Frame]) -> Vec<u64> {
        let mut stack = Vec::with_capacity(frames.len());
        let mut frames = frames.iter();
        while let Some(frame) = frames.next() {
            match self.resolve_frame(frame) {
                Resolved::Location(id) => stack.push(id),
                Resolved::Unknown => {}
                Resolved::Handler => {
                    // Drop the frames of the profiler's signal handler, and the frame from which
                    // the kernel calls it.
                    stack.clear();
                    frames.next();
                }
            }
        }
        stack
    }

    /// Adds a frame to the table of locations. It has several lines if functions are inlined there.
    fn resolve_frame(&mut self, frame: &backtrace::Frame) -> Resolved {
        let address = frame.ip() as usize;
        if let Some(cached) = self.resolved_by_address.get(&address) {
            return *cached;
        }
        let mut lines = Vec::new();
        let mut is_handler = false;
        backtrace::resolve_frame(frame, |symbol| {
            let name =
                symbol.name().map_or_else(|| "unknown".to_owned(), |name| format!("{name:#}"));
            is_handler |= name == SIGNAL_HANDLER;
            let file = symbol.filename().map(|file| file.to_string_lossy().into_owned());
            let file = file.unwrap_or_default();
            lines.push(Line {
                function_id: self.intern_function(&qualify_inlined(name, &file), &file),
                line: symbol.lineno().map_or(0, i64::from),
            });
        });
        let resolved = if is_handler {
            Resolved::Handler
        } else if lines.is_empty() {
            Resolved::Unknown
        } else {
            let id = self.location_table.len() as u64 + 1;
            self.location_table.push(Location {
                id,
                mapping_id: MAPPING_ID,
                address: address as u64,
                line: lines,
            });
            Resolved::Location(id)
        };
        self.resolved_by_address.insert(address, resolved);
        resolved
    }
}

/// Adds the file to the name of an inlined function, such as `server/shard.rs:flush`: debug
/// information has only the last part of its name.
fn qualify_inlined(name: String, file: &str) -> String {
    let mut parts = file.rsplit('/');
    match (name.contains("::"), parts.next(), parts.next()) {
        (false, Some(file), Some(directory)) if file.ends_with(".rs") => {
            format!("{directory}/{file}:{name}")
        }
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::io::Read;

    use flate2::read::GzDecoder;
    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    /// Uses 0.3 s of CPU time, in stretches of several ticks of the kernel.
    ///
    /// The kernel samples at its ticks. A read of the CPU clock ends a time slice that is used up,
    /// so on a busy core a thread that reads it often may never run at a tick.
    #[inline(never)]
    fn a_busy_function() {
        let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        let end = used() + Duration::from_millis(300);
        let mut sum = 0_u64;
        while used() < end {
            (0..20_000_000).for_each(|number| sum = black_box(sum.wrapping_mul(31) + number));
        }
    }

    #[test]
    fn a_profile_names_busy_functions() {
        let profile = record_blocking(|| {
            a_busy_function();
            true
        });
        let mut bytes = Vec::new();
        GzDecoder::new(&profile.unwrap()[..]).read_to_end(&mut bytes).unwrap();
        let profile = Profile::decode(&bytes[..]).unwrap();
        assert_eq!(profile.string_table[0], "");
        assert_eq!(profile.period, 10_000_000);

        let name = |function: u64| {
            let function = &profile.function[usize::try_from(function).unwrap() - 1];
            &profile.string_table[usize::try_from(function.name).unwrap()]
        };
        let names = |sample: &Sample| -> Vec<&String> {
            let locations = sample.location_id.iter();
            let locations =
                locations.map(|id| &profile.location[usize::try_from(*id).unwrap() - 1]);
            locations
                .flat_map(|location| &location.line)
                .map(|line| name(line.function_id))
                .collect()
        };
        let is_busy =
            |sample: &&Sample| names(sample).iter().any(|name| name.ends_with("a_busy_function"));
        let busy: i64 = profile.sample.iter().filter(is_busy).map(|sample| sample.value[0]).sum();
        assert!(busy > 0, "{:?}", profile.string_table);
        assert!(!profile.sample.iter().flat_map(names).any(|name| name == SIGNAL_HANDLER));
    }
}
