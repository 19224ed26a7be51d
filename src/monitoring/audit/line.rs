//! Formats the lines of the audit log.

use std::io;
use std::time::SystemTime;

use urd_system::logging::timestamp;

use super::changes;
use super::fields::JsonFields;
use super::record::{AuditOutcome, AuditRecord, AuditedRequest};

/// Appends the record's JSON line, unless the request was read-only.
pub(super) fn append(lines: &mut String, record: &AuditRecord) {
    let (method, details) = match &record.request {
        AuditedRequest::Call(method, message) => {
            let response = record.outcome.response_prefix();
            let Some(details) = changes::describe(*method, message, response) else { return };
            (method.path(), details)
        }
        AuditedRequest::Described(method, details) => (method.path(), details.clone()),
        AuditedRequest::V2(method, path) => {
            let mut details = JsonFields::default();
            details.text("path", path);
            (method.as_str(), details.json)
        }
    };
    let mut fields = JsonFields::default();
    fields.text("ts", &timestamp(record.time));
    let actor = &record.actor;
    for (name, text) in [("user", &actor.user), ("certificate", &actor.certificate)] {
        if let Some(text) = text {
            fields.text(name, text);
        }
    }
    match actor.address {
        Some(address) => fields.unquoted("address", format_args!("\"{address}\"")),
        None => fields.text("address", "unix socket"),
    };
    fields.text("method", method.trim_start_matches('/'));
    if !details.is_empty() {
        fields.json.extend([",", &details]);
    }
    match &record.outcome {
        AuditOutcome::Done(..) => {
            if let Some(revision) = changes::revision(record.outcome.response_prefix()) {
                fields.unquoted("revision", revision);
            }
        }
        AuditOutcome::DoneV2(index) => {
            fields.unquoted("index", index);
        }
        AuditOutcome::Failed(error) => {
            fields.text("error", error);
        }
    }
    lines.extend(["{", &fields.json, "}\n"]);
}

/// `error` is the write error, or `None` if writing was too slow.
pub(super) fn lost_lines_notice(lost: u64, error: Option<&io::Error>) -> String {
    let mut fields = JsonFields::default();
    fields.text("ts", &timestamp(SystemTime::now())).unquoted("lost", lost);
    match error {
        Some(error) => fields.text("error", &error.to_string()),
        None => fields.text("error", "the file was written too slowly"),
    };
    format!("{{{}}}\n", fields.json)
}
