//! Rules about the files in which a word may stand.

use crate::source::{Source, check, line};

/// Words of `std` whose use could make the data of two members differ, or bind the state machine to
/// an operating system. The compiler refuses executors, HTTP and random numbers: the crates do not
/// depend on them.
const FORBIDDEN_IN_THE_STATE_MACHINE: &[&str] = &[
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "Instant",
    "SystemTime",
    "sleep",
    "HashMap",
    "HashSet",
    "RandomState",
    "File",
    "fs",
    "env",
];

/// The files of the state machine that may name them. Checkpoints are written through the disk's
/// seam, and mapped.
pub const FILES_WITH_IO: &[&str] =
    &["src/engine/directory.rs", "src/engine/map.rs", "src/engine/transfer.rs"];

/// Files that may allow `unsafe` code, which the workspace denies, and why.
pub const UNSAFE_FILES: &[&str] = &[
    "wal/src/disk/map.rs",                  // mapped log segments, read at recovery
    "src/engine/map.rs",                    // the mapped files of the store; prefetch instructions
    "src/start/repair/restart.rs",          // the handler of SIGBUS
    "wal/src/disk/ring.rs",                 // writes of the engine's files on a ring
    "src/upgrade/tree/map.rs",              // the mapped checkpoint of an earlier release
    "src/runtime/allocator.rs",             // an option of mimalloc that its crate does not offer
    "src/runtime/polled.rs",                // descriptors registered with tokio
    "src/runtime/ring/buffers.rs",          // memory that is shared with the kernel
    "src/runtime/ring/driver.rs",           // the read of an eventfd
    "src/runtime/ring/inbound.rs",          // receives on the ring
    "src/runtime/ring/once.rs",             // polls and writes on the ring
    "src/runtime/ring/outbound.rs",         // sends on the ring
    "src/runtime/ring/queue.rs",            // requests that name memory for the kernel
    "src/runtime/socket.rs",                // the bytes that a socket has not delivered
    "src/runtime/time_slice.rs",            // sched_setattr, which rustix lacks
    "src/shard/spill_space.rs",             // sync_file_range, which rustix lacks
    "src/base/usage.rs",                    // getrusage, which rustix lacks
    "tools/urdctl/src/supervisor/child.rs", // a system call between fork and exec
    "tools/testing/fuzz/src/counters.rs", // the compiler's counters of edges, in a build for coverage only
];

pub fn api_versions_do_not_meet(source: &Source<'_>) -> Vec<String> {
    let other = match source.path {
        path if path.starts_with("src/api/v2/") => "v3",
        path if path.starts_with("src/api/v3/") => "v2",
        _ => return Vec::new(),
    };
    source.refuse(other, "api/v2 and api/v3 do not know each other")
}

pub fn the_state_machine_is_pure(source: &Source<'_>) -> Vec<String> {
    let is_inside = source.path.starts_with("src/engine/") || source.path.starts_with("src/store/");
    if !is_inside || FILES_WITH_IO.contains(&source.path) {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    for word in source.find(FORBIDDEN_IN_THE_STATE_MACHINE) {
        let line = line(word.span());
        if line <= source.product_lines() {
            let what = format!("the state machine may not name {word}");
            complaints.push(source.complaint(line, &what));
        }
    }
    complaints
}

pub fn unsafe_stays_inside(source: &Source<'_>) -> Vec<String> {
    if UNSAFE_FILES.contains(&source.path) {
        return Vec::new();
    }
    source.refuse("unsafe_code", "unsafe outside of UNSAFE_FILES")
}

#[test]
fn words_in_wrong_files_are_seen() {
    let rule = api_versions_do_not_meet;
    check(rule, "src/api/v2/keys.rs", "use crate::request;", "use crate::v3::kv;");
    let rule = the_state_machine_is_pure;
    check(rule, "src/store/a.rs", "use std::BTreeMap;", "use std::HashMap;");
    check(rule, "src/store/a.rs", "/// No Instant.\nfn f() {}", "fn f() { g!(Instant::now()) }");
    check(rule, "src/engine/a.rs", "const A: &str = \"env\";", "use std::env;");
    check(rule, "src/engine/a.rs", "use a;\n#[cfg(test)]\nmod tests { use fs; }", "use fs;");
    let rule = unsafe_stays_inside;
    check(rule, "a.rs", "const A: &str = \"unsafe_code\";", "#[expect(unsafe_code)] fn f() {}");
    check(rule, "a.rs", "#![deny(warnings)]", "#![allow(unsafe_code)]");
}
