//! The logging flags.

use std::time::Duration;

use serde_json::Value;
use urd_settings::values;

use super::failure::{ConfigFailure, invalid};
use super::settings::FlagValues;
use crate::log::{LoggingOptions, Output, Rotation};

const ENABLE_ROTATION_FLAG: &str = "enable-log-rotation";
const ROTATION_CONFIG_FLAG: &str = "log-rotation-config-json";
const DAY: Duration = Duration::from_secs(24 * 3600);

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<LoggingOptions, ConfigFailure> {
    match settings.text("logger") {
        "zap" => {}
        // `capnslog` was the default of etcd 3.4, so it gives a warning and no error.
        "capnslog" => settings.warn_of_value(
            "logger",
            "has no effect: etcd has removed it; --log-format=console writes text",
            warnings,
        ),
        other => return invalid(format!("unknown logger option {other:?}")),
    }
    let mut output_names = values::list(settings.text("log-outputs"));
    if output_names.is_empty() {
        output_names.push("default".to_owned());
    }
    if output_names.len() > 1 && output_names.iter().any(|name| name == "default") {
        return invalid("multi logoutput for \"default\" is not supported yet");
    }
    let outputs: Vec<Output> = match output_names.iter().map(|name| name.parse()).collect() {
        Ok(outputs) => outputs,
        Err(error) => return invalid(format!("--log-outputs: {error}")),
    };
    Ok(LoggingOptions {
        level: settings.read("log-level", str::parse)?,
        format: settings.read("log-format", str::parse)?,
        rotation: read_rotation(settings, &outputs, warnings)?,
        outputs,
    })
}

fn read_rotation(
    settings: &FlagValues,
    outputs: &[Output],
    warnings: &mut Vec<String>,
) -> Result<Option<Rotation>, ConfigFailure> {
    if !settings.read(ENABLE_ROTATION_FLAG, values::boolean)? {
        // Warn of unused rotation settings only if they differ from etcd's default, which many unit
        // files contain.
        if parse_rotation(settings.text(ROTATION_CONFIG_FLAG)).ok() != Some(Rotation::default()) {
            settings.warn(
                ROTATION_CONFIG_FLAG,
                &format!("has no effect without --{ENABLE_ROTATION_FLAG}"),
                warnings,
            );
        }
        return Ok(None);
    }
    // etcd rejects rotation without a log file. Urd only warns, because its earlier versions
    // accepted that.
    let has_file = outputs.iter().any(|output| matches!(output, Output::File(_)));
    // The audit log is rotated too, so it counts as a log file.
    if !has_file && settings.path("audit-log").is_none() {
        settings.warn(
            ENABLE_ROTATION_FLAG,
            "has no effect without a file in --log-outputs",
            warnings,
        );
        return Ok(None);
    }
    settings.read(ROTATION_CONFIG_FLAG, parse_rotation).map(Some)
}

/// Parses the JSON settings of log rotation as etcd does: keys are case-insensitive, unknown keys
/// are ignored, and `null` and numbers up to 0 mean the default.
fn parse_rotation(text: &str) -> Result<Rotation, String> {
    let value: Value = serde_json::from_str(text)
        .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return Ok(Rotation::default()),
        _ => return Err("invalid log rotation config: must be a JSON object".to_owned()),
    };
    let mut rotation = Rotation::default();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let name = name.to_ascii_lowercase();
        let positive_number = || positive_rotation_setting(&name, value);
        match &*name {
            "maxsize" => {
                if let Some(megabytes) = positive_number()? {
                    rotation.file_bytes_max = megabytes.saturating_mul(1 << 20);
                }
            }
            "maxage" => {
                let days = positive_number()?.map(|days| u32::try_from(days).unwrap_or(u32::MAX));
                rotation.age_max = days.map(|days| DAY * days);
            }
            "maxbackups" => {
                rotation.old_files_max =
                    positive_number()?.map(|files| usize::try_from(files).unwrap_or(usize::MAX));
            }
            "localtime" => rotation.is_local_time = boolean_rotation_setting(&name, value)?,
            "compress" => rotation.compresses = boolean_rotation_setting(&name, value)?,
            _ => {}
        }
    }
    Ok(rotation)
}

/// `None` for zero or less, which selects the default.
fn positive_rotation_setting(name: &str, value: &Value) -> Result<Option<u64>, String> {
    match value.as_i64() {
        Some(number) => Ok(u64::try_from(number).ok().filter(|number| *number > 0)),
        None => Err(format!("invalid log rotation config: {name} must be a whole number")),
    }
}

fn boolean_rotation_setting(name: &str, value: &Value) -> Result<bool, String> {
    value
        .as_bool()
        .ok_or_else(|| format!("invalid log rotation config: {name} must be true or false"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcds_rotation_settings_are_read() {
        let default = r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        for text in [default, "{}", "null", r#"{"maxsize": null, "filename": "x", "maxage": -1}"#] {
            assert_eq!(parse_rotation(text), Ok(Rotation::default()), "{text}");
        }
        let all =
            r#"{"MaxSize": 1, "maxage": 7, "maxBackups": 3, "localtime": true, "compress": true}"#;
        let expected = Rotation {
            file_bytes_max: 1_048_576,
            age_max: Some(Duration::from_secs(604_800)),
            old_files_max: Some(3),
            is_local_time: true,
            compresses: true,
        };
        assert_eq!(parse_rotation(all), Ok(expected));
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        for (text, reason) in [
            ("", "improperly formatted log rotation config: "),
            ("{\"maxsize\": true", "improperly formatted log rotation config: "),
            ("[]", "invalid log rotation config: must be a JSON object"),
            (r#"{"maxsize": "1"}"#, "invalid log rotation config: maxsize must be a whole number"),
            (r#"{"maxage": 1.5}"#, "invalid log rotation config: maxage must be a whole number"),
            (r#"{"compress": 1}"#, "invalid log rotation config: compress must be true or false"),
        ] {
            let error = parse_rotation(text).unwrap_err();
            assert!(error.starts_with(reason), "{text}: {error}");
        }
    }
}
