//! The flags for traces.

use urd_settings::values;

use super::failure::ConfigFailure;
use super::settings::FlagValues;

const ENABLE_FLAG: &str = "enable-distributed-tracing";
const ADDRESS_FLAG: &str = "distributed-tracing-address";
const SERVICE_NAME_FLAG: &str = "distributed-tracing-service-name";
const INSTANCE_ID_FLAG: &str = "distributed-tracing-instance-id";
const SAMPLING_RATE_FLAG: &str = "distributed-tracing-sampling-rate";

/// The denominator of sampling rates.
pub const MILLION: u32 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// `host:port` of the collector.
    pub collector: String,
    /// `service.name` of the spans.
    pub service: String,
    /// The attribute `service.instance.id` of the spans.
    pub instance: Option<String>,
    /// How many of a million calls without a parent span are traced. A call with a parent is traced
    /// if the parent is sampled.
    pub rate: u32,
}

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<TraceOptions>, ConfigFailure> {
    if !settings.read(ENABLE_FLAG, values::boolean)? {
        settings.warn_no_effect_without(
            &[ADDRESS_FLAG, SERVICE_NAME_FLAG, INSTANCE_ID_FLAG, SAMPLING_RATE_FLAG],
            ENABLE_FLAG,
            warnings,
        );
        return Ok(None);
    }
    // As in etcd, an invalid collector address does not prevent startup.
    let collector = match settings.read(ADDRESS_FLAG, parse_collector_address) {
        Ok(collector) => collector,
        Err(error) => {
            warnings.push(format!("no traces are sent: {error}"));
            return Ok(None);
        }
    };
    Ok(Some(TraceOptions {
        collector,
        service: settings.text(SERVICE_NAME_FLAG).to_owned(),
        instance: Some(settings.text(INSTANCE_ID_FLAG).to_owned()).filter(|id| !id.is_empty()),
        rate: settings.read(SAMPLING_RATE_FLAG, |text| {
            let rate = u32::try_from(values::integer(text)?).ok().filter(|rate| *rate <= MILLION);
            rate.ok_or_else(|| format!("must be from 0 to {MILLION}"))
        })?,
    }))
}

/// Parses the collector's address: `host:port`, with or without `http://`.
fn parse_collector_address(text: &str) -> Result<String, String> {
    let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    match port {
        Some(1..) if !address.contains('/') => Ok(address.to_owned()),
        _ => {
            Err("must be HOST:PORT of a collector that accepts OTLP over gRPC without TLS"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_has_a_host_and_a_port() {
        for text in ["localhost:4317", "http://localhost:4317", "http://localhost:4317/"] {
            assert_eq!(parse_collector_address(text), Ok("localhost:4317".to_owned()), "{text}");
        }
        assert_eq!(parse_collector_address("[::1]:4317"), Ok("[::1]:4317".to_owned()));
        for text in
            ["", "localhost", "localhost:0", "localhost:x", "https://localhost:4317", "a:1/b"]
        {
            assert!(parse_collector_address(text).is_err(), "{text}");
        }
    }
}
