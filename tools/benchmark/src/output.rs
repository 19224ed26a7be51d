//! Writes results to standard output, and messages to standard error.

pub(crate) fn print(text: &str) -> Result<(), String> {
    urd_tools::output::print(text).map_err(|error| format!("cannot write the report: {error}"))
}

pub(crate) fn complain(text: &str) {
    urd_tools::output::complain(format_args!("benchmark: {text}"));
}

pub(crate) fn print_json(value: &impl serde::Serialize) -> Result<(), String> {
    print(&(serde_json::to_string_pretty(value).map_err(|error| error.to_string())? + "\n"))
}
