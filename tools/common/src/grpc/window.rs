//! The client's receive windows. They grow as those of Go's gRPC do: most clients of a server are written in Go, and
//! this client has to load the server in the same way.
//!
//! Windows begin with HTTP/2's default, 64 KiB less a byte. While data arrives, the client sends one ping at a time to
//! measure the round trip. The bytes that arrive before the ping's response are a sample of the link's capacity. If a
//! sample shows that the windows limit it, they become twice as large as the sample, up to 16 MiB. At that size the
//! pings end.

use std::time::Instant;

use urd_proto::http2::frame::{WINDOW_DEFAULT, WINDOW_MAX, kind, setting};

use super::frames::{put_frame, put_settings, put_update};

/// The largest size to which the client's HTTP/2 receive windows grow, in bytes.
const WINDOW_GROWN_MAX: u32 = 16 << 20;
/// The receive window grows only if the bytes received between a PING and its acknowledgement fill this fraction of the window.
const FULL: f64 = 0.66;
/// The round-trip time is estimated as a plain mean while there are fewer samples than this, and then as a moving average.
const AVERAGED: u64 = 10;
/// Weight of the newest sample in the moving average of the round-trip time.
const NEWER: f64 = 0.9;
/// Bandwidth is estimated as the bytes received between a PING and its acknowledgement, divided by this many round-trip times.
const SAMPLED_TRIPS: f64 = 1.5;
/// Payload of the PING frames that measure the round-trip time. It identifies their acknowledgements.
const PING: [u8; 8] = *b"urd bdp?";

/// A connection's HTTP/2 receive window, and the bandwidth-delay estimate that sizes it and the windows of its streams.
#[derive(Default)]
pub(super) struct Windows {
    /// Size in bytes of the HTTP/2 receive window of the connection, and also of each of its streams.
    size: u32,
    /// Bytes received since the last WINDOW_UPDATE.
    used: u32,
    /// When the unanswered ping that measures the round-trip time was sent. `None` if no ping is in flight.
    pinged: Option<Instant>,
    /// Bytes received since the client sent its last PING: a sample of the link's bandwidth-delay product.
    sample: u32,
    samples: u64,
    /// Average round-trip time, in seconds.
    round_trip: f64,
    /// Highest bandwidth measured so far, in bytes per second.
    bandwidth_max: f64,
}

impl Windows {
    pub(super) fn new() -> Self {
        Self { size: WINDOW_DEFAULT as u32, ..Self::default() }
    }

    /// Charges a received DATA frame to the connection's window, and appends a WINDOW_UPDATE or a PING to `output` if due.
    pub(super) fn on_data(&mut self, bytes: u32, output: &mut Vec<u8>) {
        self.used += bytes;
        let pings = self.pinged.is_none() && self.size < WINDOW_GROWN_MAX;
        if self.used > 0 && (pings || self.used >= self.size / 4) {
            put_update(output, 0, std::mem::take(&mut self.used));
        }
        if pings {
            self.pinged = Some(Instant::now());
            self.sample = 0;
            self.samples += 1;
            put_frame(output, kind::PING, 0, 0, &PING);
        }
        // Saturate: only a new PING resets this byte count, and none is sent once the receive windows have their largest size.
        self.sample = self.sample.saturating_add(bytes);
    }

    /// Updates the bandwidth estimate when a ping is acknowledged, and grows the receive windows if they limit the throughput.
    pub(super) fn on_pong(&mut self, payload: &[u8], output: &mut Vec<u8>) {
        if payload != PING {
            return;
        }
        let Some(pinged) = self.pinged.take() else { return };
        let taken = pinged.elapsed().as_secs_f64();
        let weight = if self.samples < AVERAGED { 1.0 / self.samples as f64 } else { NEWER };
        self.round_trip += (taken - self.round_trip) * weight;
        let bandwidth = f64::from(self.sample) / (self.round_trip * SAMPLED_TRIPS);
        if bandwidth < self.bandwidth_max {
            return;
        }
        self.bandwidth_max = bandwidth;
        if f64::from(self.sample) < FULL * f64::from(self.size) {
            return;
        }
        let size = self.sample.saturating_mul(2).min(WINDOW_GROWN_MAX);
        if size > self.size {
            put_update(output, 0, size - self.size);
            self.size = size;
            put_settings(output, &[(setting::INITIAL_WINDOW_SIZE, size)]);
        }
    }
}

/// The HTTP/2 receive window of one stream. It has the same size as the connection's window.
#[derive(Default)]
pub(super) struct StreamWindow {
    /// Bytes received since the last WINDOW_UPDATE.
    used: u32,
    /// Additional flow-control credit that the stream was granted for the rest of a large message, in bytes.
    extra: u32,
}

impl StreamWindow {
    /// Charges a received DATA frame to the stream's window. `missing` bytes of the frame's gRPC message are still to come.
    /// Returns the increment of the WINDOW_UPDATE to send, or 0 for none.
    pub(super) fn on_data(&mut self, bytes: u32, missing: u64, windows: &Windows) -> u32 {
        let extra = bytes.min(self.extra);
        self.extra -= extra;
        self.used += bytes - extra;
        let mut update = 0;
        if self.used >= windows.size / 4 {
            update = std::mem::take(&mut self.used);
        }
        let space = windows.size.saturating_sub(self.used) + self.extra;
        if missing > space.into() {
            // The rest of the gRPC message does not fit the stream's window. Like grpc-go, grant credit for all of that rest.
            let space_max = (WINDOW_MAX as u32).saturating_sub(windows.size + self.extra);
            let more = u32::try_from(missing).unwrap_or(u32::MAX).min(space_max);
            self.extra += more;
            update += more;
        }
        update
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_counted_beyond_4_gib() {
        let mut windows = Windows { size: WINDOW_GROWN_MAX, ..Windows::new() };
        let mut output = Vec::new();
        for _ in 0..3 {
            windows.on_data(WINDOW_MAX as u32, &mut output);
        }
        assert_eq!(windows.sample, u32::MAX);
    }
}
