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
use urd_config::log::LogFormat;

use super::writer::LogQueue;

/// The target of an error after which the process ends. Its line has the level `fatal`, which
/// `tracing` lacks.
pub const FATAL: &str = "urd::fatal";

/// `error` is the write error, or `None` if the outputs were too slow.
pub(super) fn loss_notice(format: LogFormat, lost_lines: u64, error: Option<&io::Error>) -> String {
    let mut fields = Fields::new(format);
    fields.message = match error {
        None => "log lines were lost, because the outputs are too slow",
        Some(_) => "log lines were lost, because they could not be written",
    }
    .to_owned();
    fields.add("lost", &lost_lines.to_string());
    if let Some(error) = error {
        fields.add("error", &json_string(&error.to_string()));
    }
    fields.format_line("warn", None)
}

pub(super) fn panic_notice(format: LogFormat, info: &PanicHookInfo<'_>) -> String {
    let message = info.payload_as_str().unwrap_or("panic").to_owned();
    let fields = Fields { message, ..Fields::new(format) };
    let caller = info.location().map(|location| format_caller(location.file(), location.line()));
    fields.format_line("panic", caller.as_deref())
}

/// A layer of `tracing` that queues a line for each event.
pub(super) struct LineLayer {
    pub(super) queue: LogQueue,
    pub(super) format: LogFormat,
}

impl<S: Subscriber> Layer<S> for LineLayer {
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
            (Some(file), Some(line)) => Some(format_caller(file, line)),
            // An event from the `log` crate has no source location here: use the module that logged
            // it.
            _ => fields.log_target.take(),
        };
        self.queue.push(&fields.format_line(level, caller.as_deref()));
    }
}

/// Formats the field `ts` of a log line: UTC with microseconds, such as
/// `2026-01-02T03:04:05.678901Z`.
pub fn timestamp(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Micros, true)
}

/// Formats a source location as `directory/file:line`, like the field `caller` in etcd's log.
fn format_caller(file: &str, line: u32) -> String {
    let path = Path::new(file);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match path.parent().and_then(Path::file_name) {
        Some(directory) => format!("{}/{name}:{line}", directory.to_string_lossy()),
        None => format!("{name}:{line}"),
    }
}

/// Collects the message and the fields of a `tracing` event for one log line.
struct Fields {
    format: LogFormat,
    message: String,
    /// All fields except the message, as the inside of a JSON object.
    fields_json: String,
    /// The module that logged an event with the `log` crate instead of `tracing`.
    log_target: Option<String>,
}

impl Fields {
    fn new(format: LogFormat) -> Self {
        Self { format, message: String::new(), fields_json: String::new(), log_target: None }
    }

    /// Appends a field with a JSON value. As in etcd's log, only console lines have spaces between
    /// fields.
    fn add(&mut self, name: &str, json_value: &str) {
        let (comma, colon) = match self.format {
            LogFormat::Json => (",", ":"),
            LogFormat::Console => (", ", ": "),
        };
        if !self.fields_json.is_empty() {
            self.fields_json.push_str(comma);
        }
        // A field whose name is a keyword of Rust, such as `r#type`, is logged without the `r#`.
        let name = json_string(name.strip_prefix("r#").unwrap_or(name));
        self.fields_json.extend([&name, colon, json_value]);
    }

    /// Adds a field of an event as a string. Fields named `log.*` are the metadata of an event from
    /// the `log` crate: only the target is kept, which stands in for the caller.
    fn add_text(&mut self, field: &Field, text: String) {
        match field.name() {
            "message" => self.message = text,
            "log.target" => self.log_target = Some(text),
            name if name.starts_with("log.") => {}
            name => self.add(name, &json_string(&text)),
        }
    }

    fn add_unquoted(&mut self, field: &Field, value: impl ToString) {
        if !field.name().starts_with("log.") {
            self.add(field.name(), &value.to_string());
        }
    }

    fn format_line(&self, level: &str, caller: Option<&str>) -> String {
        let time = timestamp(SystemTime::now());
        let fields_json = &self.fields_json;
        match self.format {
            LogFormat::Json => {
                let caller = caller
                    .map(|caller| format!(r#","caller":{}"#, json_string(caller)))
                    .unwrap_or_default();
                let message = json_string(&self.message);
                let comma = if fields_json.is_empty() { "" } else { "," };
                format!(
                    "{{\"level\":\"{level}\",\"ts\":\"{time}\"{caller},\"msg\":{message}{comma}{fields_json}}}\n"
                )
            }
            LogFormat::Console => {
                let caller = caller.map(|caller| format!("\t{caller}")).unwrap_or_default();
                let fields = if fields_json.is_empty() {
                    String::new()
                } else {
                    format!("\t{{{fields_json}}}")
                };
                format!("{time}\t{level}{caller}\t{}{fields}\n", escape_line_breaks(&self.message))
            }
        }
    }
}

impl Visit for Fields {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_unquoted(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_unquoted(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // Log infinity and NaN as strings: JSON has no numbers for them.
        if value.is_finite() {
            self.add_unquoted(field, value);
        } else {
            self.add_text(field, value.to_string());
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_unquoted(field, value);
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

fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Escapes line breaks, so that a message with text of clients cannot forge a second line.
fn escape_line_breaks(text: &str) -> String {
    text.replace('\n', "\\n").replace('\r', "\\r")
}
