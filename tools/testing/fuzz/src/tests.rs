//! Tests of the loop, and a short run of each target.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;

use super::run::{FuzzBounds, FuzzFault, execute, from_hex, run};
use super::*;

/// A target with a bug that needs several steps to find.
struct Toy {
    is_correct: bool,
}

impl FuzzTarget for Toy {
    fn name(&self) -> &'static str {
        "toy"
    }

    fn about(&self) -> &'static str {
        "a target for tests"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        vec![b"a valid input".to_vec()]
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let mut outcome = FuzzOutcome::default();
        for expected in [0x7f, 0xff, 0x10] {
            if input.get(2) == Some(&expected) {
                outcome.add_word(&format!("{expected}"));
            }
        }
        if input.len() > 40 && input.contains(&0xff) {
            outcome.add_word("long");
            assert!(
                self.is_correct || !input.starts_with(&input[input.len() - 2..]),
                "a planted bug"
            );
        }
        outcome
    }
}

fn executions(executions: u64) -> FuzzBounds {
    FuzzBounds { executions: Some(executions), ..FuzzBounds::default() }
}

#[test]
fn a_bug_is_found_and_can_be_reproduced() {
    let toy = Toy { is_correct: false };
    let report = run(&toy, 1, executions(20_000), Vec::new());
    let [finding] = &report.findings[..] else { panic!("{report}") };
    let FuzzFault::Panic(message) = &finding.fault else { panic!("{report}") };
    assert!(message.starts_with("a planted bug (") && message.contains("tests.rs"), "{message}");
    assert_eq!(finding.input.len(), 41, "the input must be as short as possible");
    assert!(report.outcomes >= 3 && report.corpus.len() >= report.outcomes, "{report}");
    assert!(
        report.to_string().contains(&HEXLOWER.encode(&finding.input)),
        "the report must contain the input"
    );
    // Parse the printed input.
    let printed = from_hex(&HEXLOWER.encode(&finding.input)).unwrap();
    assert_eq!(execute(&toy, 1, &printed).unwrap_err(), finding.fault);
    assert!(execute(&Toy { is_correct: true }, 1, &printed).is_ok());
}

#[test]
fn the_same_seed_gives_the_same_result() {
    let toy = Toy { is_correct: true };
    let with_seed = |seed| run(&toy, seed, executions(3000), Vec::new());
    let first = with_seed(1);
    let again = with_seed(1);
    let other = with_seed(2);
    assert_eq!((first.outcomes, first.corpus), (again.outcomes, again.corpus));
    assert_eq!(first.executions, 3000);
    assert!(first.findings.is_empty() && other.findings.is_empty());
}

#[test]
fn a_run_can_start_with_an_earlier_corpus() {
    let toy = Toy { is_correct: true };
    let first = run(&toy, 1, executions(3000), Vec::new());
    let inputs = first.corpus.len() as u64;
    let again = run(&toy, 2, executions(inputs), first.corpus);
    assert_eq!(again.outcomes, first.outcomes);
}

#[test]
fn printed_inputs_are_read_back() {
    assert_eq!(from_hex("00 A5\nff"), Some(vec![0, 0xa5, 0xff]));
    assert_eq!(from_hex("0"), None);
    assert_eq!(from_hex("zz"), None);
}

/// Runs a target for a short time. Equal inputs must have equal outcomes, because otherwise
/// findings cannot be reproduced.
fn check(name: &str, count: u64) {
    let target = target(name).expect("a target");
    let seeds = target.seeds();
    let outcomes: BTreeSet<String> = seeds
        .iter()
        .map(|seed| {
            let first = execute(&*target, 0, seed).expect("a valid input");
            let again = execute(&*target, 0, seed).expect("a valid input");
            assert_eq!(first, again, "{name}: equal inputs have different outcomes");
            first.to_string()
        })
        .collect();
    assert!(!outcomes.is_empty(), "{name} has no seeds");
    let report = run(&*target, 1, executions(count), Vec::new());
    assert!(report.findings.is_empty(), "{report}");
    assert!(report.outcomes > outcomes.len(), "changes must give new outcomes: {report}");
}

#[test]
fn http2_target_runs() {
    check("http2", 2000);
}

#[test]
fn grpc_target_runs() {
    check("grpc", 120);
}

#[test]
fn peer_target_runs() {
    check("peer", 100);
}

#[test]
fn wal_target_runs() {
    check("wal", 300);
}

#[test]
fn checkpoint_target_runs() {
    check("checkpoint", 100);
}

#[test]
fn files_target_runs() {
    check("files", 100);
}

#[test]
fn backup_target_runs() {
    check("backup", 100);
}

#[test]
fn archive_target_runs() {
    check("archive", 300);
}

#[test]
fn state_target_runs() {
    check("state", 100);
}

#[test]
fn batch_target_runs() {
    check("batch", 120);
}

#[test]
fn v2_target_runs() {
    check("v2", 300);
}

#[test]
fn response_target_runs() {
    check("response", 3000);
}

#[test]
fn certificate_target_runs() {
    check("certificate", 500);
}

#[test]
fn config_target_runs() {
    check("config", 1000);
}

#[test]
fn names_of_targets_are_unique() {
    let names: BTreeSet<&str> = targets().iter().map(|target| target.name()).collect();
    assert_eq!(names.len(), targets().len());
    assert!(target("nothing").is_none());
}
