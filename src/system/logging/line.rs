//! Formats log lines as etcd does.

use std::fmt;
use std::io;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use urd_client::call::causes;
use urd_config::log::Format;

use super::writer::LogQueue;

/// The target of an error after which the process ends. Its line has the level `fatal`, which `tracing` lacks.
pub const FATAL: &str = "urd::fatal";

/// Formats the notice that `lost` log lines are missing. `error` is the write error, or `None` if the outputs were too slow.
pub(super) fn of_lost_lines(format: Format, lost: u64, error: Option<&io::Error>) -> String {
    let mut fields = Fields::new(format);
    fields.message = match error {
        None => "log lines were lost, because the outputs are too slow",
        Some(_) => "log lines were lost, because they could not be written",
    }
    .to_owned();
    fields.add("lost", &lost.to_string());
    if let Some(error) = error {
        fields.add("error", &quoted(&error.to_string()));
    }
    fields.line("warn", None)
}

/// Returns the line that reports a panic.
pub(super) fn of_panic(format: Format, info: &PanicHookInfo<'_>) -> String {
    let message = info.payload_as_str().unwrap_or("panic").to_owned();
    let fields = Fields { message, ..Fields::new(format) };
    let caller = info.location().map(|location| caller(location.file(), location.line()));
    fields.line("panic", caller.as_deref())
}

/// A layer of `tracing` that queues a line for each event.
pub(super) struct Lines {
    pub(super) queue: LogQueue,
    pub(super) format: Format,
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut fields = Fields::new(self.format);
        event.record(&mut fields);
        let metadata = event.metadata();
        let level = match *metadata.level() {
            tracing::Level::ERROR if metadata.target() == FATAL => "fatal",
            tracing::Level::ERROR => "error",
            tracing::Level::WARN => "warn",
            tracing::Level::INFO => "info",
            tracing::Level::DEBUG | tracing::Level::TRACE => "debug",
        };
        let caller = match (metadata.file(), metadata.line()) {
            (Some(file), Some(line)) => Some(caller(file, line)),
            _ => fields.log_target.take(),
        };
        self.queue.push(&fields.line(level, caller.as_deref()));
    }
}

/// Formats the field `ts` of a log line: UTC with microseconds, such as `2026-01-02T03:04:05.678901Z`.
pub fn timestamp(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Micros, true)
}

/// Formats a source location as `directory/file:line`, like the field `caller` in etcd's log.
fn caller(file: &str, line: u32) -> String {
    let path = Path::new(file);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match path.parent().and_then(Path::file_name) {
        Some(directory) => format!("{}/{name}:{line}", directory.to_string_lossy()),
        None => format!("{name}:{line}"),
    }
}

/// Collects the message and the fields of a `tracing` event for one log line.
struct Fields {
    format: Format,
    message: String,
    /// All fields except the message, as the inside of a JSON object.
    json: String,
    /// The module that logged an event with the `log` crate instead of `tracing`.
    log_target: Option<String>,
}

impl Fields {
    fn new(format: Format) -> Self {
        Self { format, message: String::new(), json: String::new(), log_target: None }
    }

    /// Appends a field with a JSON value. As in etcd's log, only console lines have spaces between fields.
    fn add(&mut self, name: &str, json: &str) {
        let (comma, colon) = match self.format {
            Format::Json => (",", ":"),
            Format::Console => (", ", ": "),
        };
        if !self.json.is_empty() {
            self.json.push_str(comma);
        }
        self.json.push_str(&quoted(name.strip_prefix("r#").unwrap_or(name)));
        self.json.push_str(colon);
        self.json.push_str(json);
    }

    /// Adds a field of an event as a string. Fields named `log.*` are the metadata of an event from the `log` crate: only the
    /// target is kept, which stands in for the caller.
    fn add_text(&mut self, field: &Field, text: String) {
        match field.name() {
            "message" => self.message = text,
            "log.target" => self.log_target = Some(text),
            name if name.starts_with("log.") => {}
            name => self.add(name, &quoted(&text)),
        }
    }

    /// Adds a value that JSON writes without quotes.
    fn add_plain(&mut self, field: &Field, value: impl ToString) {
        if !field.name().starts_with("log.") {
            self.add(field.name(), &value.to_string());
        }
    }

    /// Formats the whole log line as etcd does, with the current time. `caller` is the source location of the event.
    fn line(&self, level: &str, caller: Option<&str>) -> String {
        let time = timestamp(SystemTime::now());
        let json = &self.json;
        match self.format {
            Format::Json => {
                let caller =
                    caller.map(|it| format!(r#","caller":{}"#, quoted(it))).unwrap_or_default();
                let message = quoted(&self.message);
                let comma = if json.is_empty() { "" } else { "," };
                format!(
                    "{{\"level\":\"{level}\",\"ts\":\"{time}\"{caller},\"msg\":{message}{comma}{json}}}\n"
                )
            }
            Format::Console => {
                let caller = caller.map(|caller| format!("\t{caller}")).unwrap_or_default();
                let fields = if json.is_empty() { String::new() } else { format!("\t{{{json}}}") };
                format!("{time}\t{level}{caller}\t{}{fields}\n", one_line(&self.message))
            }
        }
    }
}

impl Visit for Fields {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_plain(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_plain(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // Log infinity and NaN as strings: JSON has no numbers for them.
        if value.is_finite() {
            self.add_plain(field, value);
        } else {
            self.add_text(field, value.to_string());
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_plain(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field, value.to_owned());
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        let texts: Vec<String> = causes(value).map(|cause| cause.to_string()).collect();
        self.add_text(field, texts.join(": "));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_text(field, format!("{value:?}"));
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Escapes line breaks, so that a message with text of clients cannot forge a second line.
fn one_line(text: &str) -> String {
    text.replace('\n', "\\n").replace('\r', "\\r")
}
