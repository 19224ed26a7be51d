//! Appends HTTP/2 frames to the output of a connection.

use urd_proto::http2::frame::{FrameHeader, kind};

#[inline]
pub(super) fn put_frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    FrameHeader { length: payload.len(), kind, flags, stream }.put(output);
    output.extend_from_slice(payload);
}

pub(super) fn put_window_update(output: &mut Vec<u8>, stream: u32, increment: u32) {
    put_frame(output, kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
}

/// Appends a SETTINGS frame. Each setting takes 6 bytes: 2 for its id and 4 for its value.
pub(super) fn put_settings(output: &mut Vec<u8>, settings: &[(u16, u32)]) {
    FrameHeader { length: settings.len() * 6, kind: kind::SETTINGS, flags: 0, stream: 0 }
        .put(output);
    for (id, value) in settings {
        output.extend_from_slice(&id.to_be_bytes());
        output.extend_from_slice(&value.to_be_bytes());
    }
}
