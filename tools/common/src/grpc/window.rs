//! The client's receive windows. They grow as those of Go's gRPC do: most clients of a server are
//! written in Go, and this client has to load the server in the same way.
//!
//! Windows begin with HTTP/2's default, 64 KiB less a byte. While data arrives, the client sends
//! one ping at a time to measure the round trip. The bytes that arrive before the ping's response
//! are a sample of the link's capacity. If a sample shows that the windows limit it, they become
//! twice as large as the sample, up to 16 MiB. At that size the pings end.

use std::time::Instant;

use urd_proto::http2::frame::{WINDOW_DEFAULT, WINDOW_MAX, kind, setting};

use super::frames::{put_frame, put_settings, put_window_update};

const GROWN_WINDOW_BYTES_MAX: u32 = 16 << 20;
/// The windows grow only if a sample fills this fraction of them.
const FULL_WINDOW_FRACTION: f64 = 0.66;
/// The round-trip time is estimated as a plain mean while there are fewer samples than this, and
/// then as a moving average.
const PLAIN_MEAN_SAMPLES: u64 = 10;
const NEWEST_SAMPLE_WEIGHT: f64 = 0.9;
/// Bandwidth is estimated as a sample divided by this many round-trip times.
const ROUND_TRIPS_PER_SAMPLE: f64 = 1.5;
/// Payload of the PING frames that measure the round-trip time. It identifies their
/// acknowledgements.
const PING_PAYLOAD: [u8; 8] = *b"urd bdp?";

/// A connection's HTTP/2 receive window, and the bandwidth-delay estimate that sizes it and the
/// windows of its streams.
#[derive(Default)]
pub(super) struct ReceiveWindows {
    /// Size in bytes of the HTTP/2 receive window of the connection, and also of each of its
    /// streams.
    size_bytes: u32,
    /// Bytes received since the last WINDOW_UPDATE.
    used_bytes: u32,
    /// `None` if no ping is in flight.
    ping_sent_at: Option<Instant>,
    /// Bytes received since the last ping was sent.
    sample_bytes: u32,
    sample_count: u64,
    round_trip_seconds: f64,
    /// Highest bandwidth measured so far, in bytes per second.
    bandwidth_max: f64,
}

impl ReceiveWindows {
    pub(super) fn new() -> Self {
        Self { size_bytes: WINDOW_DEFAULT as u32, ..Self::default() }
    }

    /// Charges a DATA frame to the connection's window, and appends a WINDOW_UPDATE or PING if one
    /// is due.
    pub(super) fn on_data(&mut self, bytes: u32, output: &mut Vec<u8>) {
        self.used_bytes += bytes;
        let starts_sample = self.ping_sent_at.is_none() && self.size_bytes < GROWN_WINDOW_BYTES_MAX;
        if self.used_bytes > 0 && (starts_sample || self.used_bytes >= self.size_bytes / 4) {
            put_window_update(output, 0, std::mem::take(&mut self.used_bytes));
        }
        if starts_sample {
            self.ping_sent_at = Some(Instant::now());
            self.sample_bytes = 0;
            self.sample_count += 1;
            put_frame(output, kind::PING, 0, 0, &PING_PAYLOAD);
        }
        // Only a new ping resets this count, and none is sent at the largest window size.
        self.sample_bytes = self.sample_bytes.saturating_add(bytes);
    }

    /// Updates the bandwidth estimate when a ping is acknowledged, and grows the receive windows if
    /// they limit the throughput.
    pub(super) fn on_ping_ack(&mut self, payload: &[u8], output: &mut Vec<u8>) {
        if payload != PING_PAYLOAD {
            return;
        }
        let Some(ping_sent_at) = self.ping_sent_at.take() else { return };
        let elapsed_seconds = ping_sent_at.elapsed().as_secs_f64();
        let weight = if self.sample_count < PLAIN_MEAN_SAMPLES {
            1.0 / self.sample_count as f64
        } else {
            NEWEST_SAMPLE_WEIGHT
        };
        self.round_trip_seconds += (elapsed_seconds - self.round_trip_seconds) * weight;
        let bandwidth =
            f64::from(self.sample_bytes) / (self.round_trip_seconds * ROUND_TRIPS_PER_SAMPLE);
        if bandwidth < self.bandwidth_max {
            return;
        }
        self.bandwidth_max = bandwidth;
        if f64::from(self.sample_bytes) < FULL_WINDOW_FRACTION * f64::from(self.size_bytes) {
            return;
        }
        let new_size = self.sample_bytes.saturating_mul(2).min(GROWN_WINDOW_BYTES_MAX);
        if new_size > self.size_bytes {
            // WINDOW_UPDATE grows the connection's window (stream 0), and SETTINGS the windows of
            // all streams.
            put_window_update(output, 0, new_size - self.size_bytes);
            self.size_bytes = new_size;
            put_settings(output, &[(setting::INITIAL_WINDOW_SIZE, new_size)]);
        }
    }
}

/// The HTTP/2 receive window of one stream. It has the same size as the connection's window.
#[derive(Default)]
pub(super) struct StreamWindow {
    /// Bytes received since the last WINDOW_UPDATE.
    used_bytes: u32,
    /// Additional flow-control credit that the stream was granted for the rest of a large message,
    /// in bytes.
    extra_credit_bytes: u32,
}

impl StreamWindow {
    /// Charges a received DATA frame to the stream's window. `missing_bytes` of the frame's gRPC
    /// message are still to come. Returns the increment of the WINDOW_UPDATE to send, or 0 for
    /// none.
    pub(super) fn on_data(
        &mut self,
        bytes: u32,
        missing_bytes: u64,
        windows: &ReceiveWindows,
    ) -> u32 {
        // Use up the extra credit that was granted for a large message first. That credit is not
        // refilled.
        let bytes_from_extra = bytes.min(self.extra_credit_bytes);
        self.extra_credit_bytes -= bytes_from_extra;
        self.used_bytes += bytes - bytes_from_extra;
        let mut increment = 0;
        if self.used_bytes >= windows.size_bytes / 4 {
            increment = std::mem::take(&mut self.used_bytes);
        }
        let free_bytes =
            windows.size_bytes.saturating_sub(self.used_bytes) + self.extra_credit_bytes;
        if missing_bytes > free_bytes.into() {
            // The rest of the gRPC message does not fit the stream's window. Like grpc-go, grant
            // credit for all of that rest.
            let grant_bytes_max =
                (WINDOW_MAX as u32).saturating_sub(windows.size_bytes + self.extra_credit_bytes);
            let granted_bytes =
                u32::try_from(missing_bytes).unwrap_or(u32::MAX).min(grant_bytes_max);
            self.extra_credit_bytes += granted_bytes;
            increment += granted_bytes;
        }
        increment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_counted_beyond_4_gib() {
        let mut windows =
            ReceiveWindows { size_bytes: GROWN_WINDOW_BYTES_MAX, ..ReceiveWindows::new() };
        let mut output = Vec::new();
        for _ in 0..3 {
            windows.on_data(WINDOW_MAX as u32, &mut output);
        }
        assert_eq!(windows.sample_bytes, u32::MAX);
    }
}
