//! The flags for the console, profiles, warnings about slow requests, traces and the audit log.

use std::path::PathBuf;
use std::time::Duration;

use urd_settings::values;

use super::failure::ConfigFailure;
use super::settings::FlagValues;
use super::traces::{self, TraceOptions};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Monitoring {
    /// `--enable-pprof`: whether CPU profiles are served at `/debug/pprof/`.
    pub serves_profiles: bool,
    /// `--enable-console`: whether the web page at `/console` is served.
    pub console: bool,
    /// `--metrics=extensive`.
    pub has_extensive_metrics: bool,
    /// `--warning-apply-duration`: a request that takes longer to be applied or read is logged.
    pub slow_apply: Duration,
    /// `--warning-unary-request-duration`: a unary call that takes longer is logged.
    pub slow_request: Duration,
    /// `--audit-log`: the file that records which user changed what. `None` means no audit log.
    pub audit_log: Option<PathBuf>,
    pub traces: Option<TraceOptions>,
}

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Monitoring, ConfigFailure> {
    const SLOW_REQUEST_FLAG: &str = "warning-unary-request-duration";
    Ok(Monitoring {
        serves_profiles: settings.read("enable-pprof", values::boolean)?,
        console: settings.read("enable-console", values::boolean)?,
        has_extensive_metrics: settings.text("metrics") == "extensive",
        slow_apply: settings.read("warning-apply-duration", values::duration_or_off)?,
        slow_request: settings.read_zero_as_default(SLOW_REQUEST_FLAG, values::duration_or_off)?,
        audit_log: settings.path("audit-log"),
        traces: traces::build(settings, warnings)?,
    })
}
