//! Recorded responses of etcd, as text: a heading at the start of a line, with its responses
//! indented below.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// Differences shown before the report ends.
const DIFFERENCES_SHOWN: usize = 40;

/// Headings with their responses, in the order of the requests.
#[derive(Debug, Default)]
pub(super) struct ResponseRecord(Vec<(String, Vec<String>)>);

impl ResponseRecord {
    pub(super) fn push(&mut self, heading: String, answers: Vec<String>) {
        self.0.push((heading, answers));
    }

    /// Compares the record with a file beside these tests, or writes the file if `URD_TEST_RECORD`
    /// is set. Responses without a recording fail the test.
    pub(super) fn check(&self, file: &str, about: &str) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("suite/auth/record").join(file);
        if std::env::var_os("URD_TEST_RECORD").is_some() {
            return std::fs::write(path, self.text(about)).expect("write the record");
        }
        let recorded = parse(&std::fs::read_to_string(path).expect("read the record"));
        let mut differences = Vec::new();
        for (heading, found) in &self.0 {
            let expected = recorded.get(heading).cloned().unwrap_or_default();
            if expected != *found {
                let expected = expected.join("\n    ");
                let found = found.join("\n    ");
                differences
                    .push(format!("{heading}\n  etcd:\n    {expected}\n  subject:\n    {found}"));
            }
        }
        let count = differences.len();
        differences.truncate(DIFFERENCES_SHOWN);
        assert!(
            count == 0,
            "{count} of {} answers differ from {file}:\n\n{}",
            self.0.len(),
            differences.join("\n")
        );
        println!("{} equal answers", self.0.len());
    }

    fn text(&self, about: &str) -> String {
        let mut text = String::new();
        for line in about.lines() {
            writeln!(text, "{}", format!("# {line}").trim_end())
                .expect("invariant: a String takes any text");
        }
        for (heading, answers) in &self.0 {
            write!(text, "\n{heading}\n").expect("invariant: a String takes any text");
            for answer in answers {
                writeln!(text, "    {answer}").expect("invariant: a String takes any text");
            }
        }
        text
    }
}

fn parse(text: &str) -> BTreeMap<String, Vec<String>> {
    let mut record = BTreeMap::new();
    let mut answers = &mut Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("    ") {
            Some(answer) => answers.push(answer.to_owned()),
            None => answers = record.entry(line.to_owned()).or_default(),
        }
    }
    record
}
