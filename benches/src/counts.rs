//! Counts of a server's work. Unlike times, they hardly depend on the speed of the machine.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use urd_tools::member::MemberProcess;
use urd_tools::process::proc_number;

use crate::cargo;
use crate::cluster::{Cluster, Program, Security};

const DUMP_TIMEOUT: Duration = Duration::from_secs(60);
/// The entry points of mimalloc that Rust calls.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Count {
    /// In user space.
    Instructions,
    Allocations,
    SystemCalls,
    ContextSwitches,
    /// Of the whole network namespace, so including the client's.
    TcpSegments,
    WrittenBytes,
}

pub type Counts = BTreeMap<Count, u64>;

/// Runs `work`, and returns what the kernel has counted for all members meanwhile.
pub fn by_kernel<T>(
    cluster: &Cluster,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, Counts)> {
    let read = || -> io::Result<Counts> {
        Ok(Counts::from([
            (Count::ContextSwitches, cluster.each(context_switches)?),
            (Count::TcpSegments, sent_segments()?),
            (Count::WrittenBytes, cluster.each(|pid| proc_number(pid, "io", "write_bytes:"))?),
        ]))
    };
    let before = read()?;
    let result = work()?;
    let counts =
        read()?.into_iter().map(|(kind, count)| (kind, count.saturating_sub(before[&kind])));
    Ok((result, counts.collect()))
}

fn context_switches(pid: Pid) -> io::Result<u64> {
    let tasks = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))?.flatten();
    let text: String = tasks.flat_map(|it| fs::read_to_string(it.path().join("status"))).collect();
    let count = |line: &str| line.split_once("ctxt_switches:")?.1.trim().parse::<u64>().ok();
    Ok(text.lines().filter_map(count).sum())
}

fn sent_segments() -> io::Result<u64> {
    let text = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = text.lines().filter(|it| it.starts_with("Tcp:"));
    let count =
        lines.next().zip(lines.next()).and_then(|(names, values)| column(names, values, "OutSegs"));
    count.ok_or_else(|| io::Error::other("/proc/net/snmp has no OutSegs"))
}

fn column(names: &str, values: &str, name: &str) -> Option<u64> {
    values.split(' ').nth(names.split(' ').position(|it| it == name)?)?.parse().ok()
}

/// Members that run under Valgrind's callgrind.
pub struct Callgrind {
    pub cluster: Cluster,
    members: usize,
    dumps: u32,
}

impl Callgrind {
    pub fn start(program: &Program, root: &Path, members: usize) -> io::Result<Self> {
        let wrap = |_, member: &mut MemberProcess| {
            let output = format!("--callgrind-out-file={}.calls", member.data.display());
            let command = [
                "valgrind",
                "--tool=callgrind",
                "--collect-systime=yes",
                "--compress-strings=no",
                &output,
                &pipes_flag(member),
            ];
            member.wrapper_command.extend(command.map(String::from));
        };
        // Valgrind's support for io_uring is incomplete. A dump pauses the leader, which must stay.
        let flags = ["--io=epoll", "--heartbeat-interval=500", "--election-timeout=2500"];
        let cluster = Cluster::start_placed(program, root, members, &flags, Security::Plain, wrap)?;
        Ok(Self { cluster, members, dumps: 0 })
    }

    /// The sums of all members since the last call.
    pub fn take_counts(&mut self) -> io::Result<Counts> {
        self.dumps += 1;
        let mut counts = Counts::new();
        for nth in 0..self.members {
            let member = self.cluster.member(nth);
            let pid = member.child.as_ref().expect("invariant: no member is stopped").pid();
            let mut dump = Command::new("vgdb");
            dump.arg(pipes_flag(member));
            dump.arg(format!("--pid={}", pid.as_raw_nonzero())).arg("dump");
            cargo::run(dump.stdout(Stdio::null()).stderr(Stdio::null()), DUMP_TIMEOUT)?;
            let file = format!("{}.calls.{}", member.data.display(), self.dumps);
            let parsed = parse_dump(&fs::read_to_string(&file)?);
            for (kind, count) in
                parsed.ok_or_else(|| io::Error::other(format!("{file} has no summary")))?
            {
                *counts.entry(kind).or_default() += count;
            }
        }
        Ok(counts)
    }
}

/// Valgrind leaves its pipes behind when it is killed, so they go beside the data.
fn pipes_flag(member: &MemberProcess) -> String {
    format!("--vgdb-prefix={}.vgdb", member.data.display())
}

/// Allocations are 0 if the binary has no symbols.
fn parse_dump(text: &str) -> Option<Counts> {
    let line = |prefix| text.lines().find(|it| it.starts_with(prefix));
    let total = |event| column(line("events:")?, line("summary:")?, event);
    let calls_of = |functions: &[&str]| -> u64 {
        let calls = text.lines().zip(text.lines().skip(1)).filter_map(|(callee, calls)| {
            callee.strip_prefix("cfn=")?.split('@').next().filter(|it| functions.contains(it))?;
            calls.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok()
        });
        calls.sum()
    };
    Some(Counts::from([
        (Count::Instructions, total("Ir")?),
        (Count::Allocations, calls_of(&ALLOCATORS)),
        // Reading the clock is a system call only under Valgrind.
        (Count::SystemCalls, total("sysCount")?.saturating_sub(calls_of(&["clock_gettime"]))),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_gives_its_totals_and_the_calls_of_the_allocator() {
        let dump = "events: Ir sysCount sysTime\nsummary: 900 7 3\nfn=a\ncfn=mi_malloc_aligned\ncalls=2 0\n0 80\n\
                    cfn=clock_gettime@@GLIBC_2.17\ncalls=5 0\n0 50\nfn=b\ncfn=mi_realloc_aligned\ncalls=1 0\n0 60\n";
        let counts = [(Count::Instructions, 900), (Count::SystemCalls, 2), (Count::Allocations, 3)];
        assert_eq!(parse_dump(dump), Some(counts.into()));
        assert_eq!(parse_dump("events: Ir\n"), None);
    }
}
