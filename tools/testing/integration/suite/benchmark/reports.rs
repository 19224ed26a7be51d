//! `--report`: pages with the figures of a run and of its server.

use std::fs;

use super::{run, with_server};
use crate::harness::{Program, Server, test_both_servers};

fn every_workload_has_a_page(program: Program) {
    with_server(program, async |server, _| {
        let page = server.directory().join("page.html");
        for line in [
            "--conns=2 --clients=4 --threads=2 put --total=50",
            "range --key-space-size=1 --total=20",
            "txn-put --total=20",
            "watch-latency --put-total=5 --put-rate=0 --streams=2 --watchers-per-stream=2",
            "gateway put --total=5",
            "connect --total=5",
        ] {
            let run = run(server, &format!("--report={} {line}", page.display()));
            assert_eq!(run.code, Some(0), "{line}: {}", run.stderr);
            assert!(run.stdout.starts_with("\nSummary:"), "{line}: {}", run.stdout);
            let html = fs::read_to_string(&page).expect("read the page");
            for part in ["requests per second", "Throughput", "Server CPU", "Server memory", " 3."]
            {
                assert!(html.contains(part), "{line}: no {part}");
            }
            assert!(!html.contains("NaN"), "{line}");
        }
        // The next run may take the place of the one that it is compared with.
        let line = format!("--report={0} --report-compare={0} put --total=10", page.display());
        assert_eq!(run(server, &line).code, Some(0));
        let html = fs::read_to_string(&page).expect("read the page");
        assert!(html.contains("Latency of page") && html.contains("Latency of earlier page"));
    });
}

#[test]
fn failed_runs_have_a_page_and_wrong_files_none() {
    let server = Server::start_fresh(Program::Subject);
    let page = server.directory().join("page.html");
    let line = format!("--report={} txn-put --total=3 --val-size=1800000", page.display());
    assert_eq!(run(&server, &line).code, Some(1));
    let html = fs::read_to_string(&page).expect("read the page");
    assert!(html.contains("Failed: 3 errors") && html.contains("too large"), "{html}");

    let other = server.directory().join("other.html");
    fs::write(&other, "<html>").expect("write a file of ours");
    let page = page.display();
    let other = other.display();
    for (line, complaint) in [
        ("--report=/no/such/page.html".to_owned(), "cannot write /no/such/page.html"),
        ("--report-compare=x".to_owned(), "needs --report"),
        (format!("--report={page} --report-compare={other}"), "not a page written by --report"),
    ] {
        let run = run(&server, &format!("{line} put"));
        assert_eq!(run.code, Some(2), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(complaint), "{line}: {}", run.stderr);
    }
}

test_both_servers!(every_workload_has_a_page);
