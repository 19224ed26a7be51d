//! Rounds, baselines and a second cluster. No test depends on how fast a server is.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::{Running, report, revision, run, with_server};
use crate::harness::{Client, Program, Server};

#[test]
fn a_baseline_decides_the_exit_code() {
    let server = Server::start_fresh(Program::Subject);
    let recorded = report(&server, "--rounds=9 put --total=20").0;
    let file = server.directory().join("baseline.json");
    let compare = |factor: f64, flags: &str| {
        let mut baseline = recorded.clone();
        for round in baseline["rounds"].as_array_mut().expect("rounds") {
            for (name, value) in round.as_object_mut().expect("figures") {
                let factor = if name == "throughput" { factor.recip() } else { factor };
                *value = (value.as_f64().expect("a figure") * factor).into();
            }
        }
        fs::write(&file, baseline.to_string()).expect("write a baseline");
        run(&server, &format!("--baseline={} --rounds=9 {flags}", file.display()))
    };
    for (factor, flags, code, text) in [
        (1e-5, "put --total=20", 3, "Verdict: worse"),
        (1e5, "put --total=20", 0, "Verdict: better"),
        (1e-5, "put --total=20 --tolerance=1e14%", 0, "Verdict: same"),
        (1.0, "put --total=20 --val-size=9", 2, "--val-size was its default, and is 9"),
        (1.0, "range a --total=20", 2, "it was put, and is range"),
    ] {
        let run = compare(factor, flags);
        let output = run.stdout + &run.stderr;
        assert!(
            run.code == Some(code) && output.contains(text),
            "{flags}: {:?} {output}",
            run.code
        );
    }
    let short = run(&server, &format!("--baseline={} put --total=20", file.display()));
    assert!(short.code == Some(2) && short.stderr.contains("--rounds=60"), "{}", short.stderr);
}

#[test]
fn both_clusters_get_every_round_and_the_warm_up_is_not_counted() {
    let other = Server::start_fresh(Program::Subject);
    with_server(Program::Subject, async |server, client| {
        let [log, page] = ["latency.hlog", "report.html"].map(|name| server.directory().join(name));
        let line = format!(
            "--against={} --tolerance=1e14% --warm-up=1ms --histogram-log={} --report={} txn-put --total=7",
            other.endpoint(),
            log.display(),
            page.display()
        );
        let report = report(server, &line);
        assert_eq!((report.requests(), report.kinds()), (140, [("txn", 140)].into()));
        assert_eq!(report.0["comparison"]["verdict"], "same");
        assert_eq!(report.0["base"]["requests"], 140);
        for revision in
            [revision(client).await, revision(&mut Client::connect(&other.endpoint()).await).await]
        {
            assert!((141..=148).contains(&revision), "{revision}");
        }
        let log = fs::read_to_string(log).expect("read the log");
        let intervals = log.lines().filter(|line| line.contains(",HIST") && !line.contains("txn"));
        // A slow round has several intervals.
        let mut order: Vec<bool> = intervals.map(|line| line.starts_with("Tag=against,")).collect();
        order.dedup();
        assert_eq!((order[0], order.len()), (false, 21), "A B B A, ten times");
        assert!(fs::read_to_string(page).expect("read the page").contains("Verdict: same"));
    });
}

#[test]
fn the_rounds_after_a_crash_count_as_never_sent() {
    with_server(Program::Subject, async |server, client| {
        let line = "--output=json --rounds=1000 put --total=10 --rate=100";
        let running = Running::start(&server.endpoint(), server.directory(), line);
        while revision(client).await < 25 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        rustix::process::kill_process(server.pid(), rustix::process::Signal::KILL).expect("kill");
        let run = running.finish();
        let report: Value = serde_json::from_str(&run.stdout).expect("a report");
        let count = |field: &str| report[field].as_u64().expect("a count");
        assert_eq!(run.code, Some(1));
        assert_eq!(
            ["requests", "failed", "unanswered", "never_sent"].map(count).iter().sum::<u64>(),
            10_000
        );
        assert!(
            count("requests") >= 20 && report["latency"]["p50"].as_u64() > Some(150_000_000),
            "{report}"
        );
    });
}

#[test]
fn the_manual_names_every_json_field() {
    fn check(value: &Value, manual: &str) {
        const USER_KEYS: [&str; 4] = ["settings", "counters", "error_counts", "rounds"];
        value.as_array().into_iter().flatten().for_each(|item| check(item, manual));
        for (name, field) in value.as_object().into_iter().flatten() {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
            if !USER_KEYS.contains(&name.as_str()) {
                check(field, manual);
            }
        }
    }
    let server = Server::start_fresh(Program::Subject);
    let manual = include_str!("../../../../../docs/reference/benchmarks.md");
    let fields = manual.split_once("### JSON fields").expect("a section").1;
    let compared = format!("--against={} --tolerance=1e14% txn-put --total=2", server.endpoint());
    for line in [compared.as_str(), "--survive-failover put --total=2"] {
        check(&report(&server, line).0, fields);
    }
}
