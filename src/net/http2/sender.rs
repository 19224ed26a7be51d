//! The send buffer of a connection: frames in the order in which they are sent.
//!
//! The connection's task sends the buffer once a poll. A small response is written as three frames
//! at once. Data that exceeds a window or the buffer waits with its stream until
//! [`Sender::can_write_data`].
//!
//! The header blocks of gRPC responses are nearly always the same. Their fields enter the client's
//! dynamic table when they are first sent, and take one or two bytes later. A client with a smaller
//! table gets literals.

#![deny(clippy::indexing_slicing)]

use http::{HeaderMap, StatusCode};
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader, HEAD_BYTES, PAYLOAD_BYTES_MAX, WHOLE_CONNECTION, WINDOW_DEFAULT,
    WINDOW_MAX, flag, kind,
};
use urd_proto::http2::hpack::{
    ENTRY_OVERHEAD_BYTES, NEW_NAME, Prefix, STATIC_ENTRIES, TABLE_BYTES_DEFAULT, put_integer,
    put_literal,
};
use urd_rpc::{Code, Status};

use crate::grpc::{self, Encoding};
use crate::options::SEND_BUFFER_BYTES;

const CONTENT_TYPE: &str = "content-type";
/// The index of the name `content-type` in HPACK's static table.
const CONTENT_TYPE_INDEX: usize = 31;
const GRPC_CONTENT_TYPE: &[u8] = b"application/grpc";
const GRPC_STATUS: &str = "grpc-status";
/// The HPACK encoding of `:status: 200`, an entry of the static table.
const ENCODED_STATUS_200: u8 = 0x88;
/// The index of the name `:status` in HPACK's static table, for literals.
const STATUS_INDEX: usize = 8;
/// Size of the entries `content-type: application/grpc` and `grpc-status: 0` in the client's
/// dynamic table.
const GRPC_ENTRIES_BYTES: usize =
    2 * ENTRY_OVERHEAD_BYTES + CONTENT_TYPE.len() + GRPC_CONTENT_TYPE.len() + GRPC_STATUS.len() + 1;
/// The HPACK index of the entry that was last added to the dynamic table.
const NEWEST_ENTRY_INDEX: usize = STATIC_ENTRIES + 1;
/// Space in the send buffer that responses cannot fill, for the replies to the client's frames.
const CONTROL_BYTES: usize = 2 * PAYLOAD_BYTES_MAX;
/// Bytes of data after which the acknowledgement of a ping is no longer held back. This is half of
/// HTTP/2's default window: with less in use, gRPC's clients do not widen it.
const WINDOW_GROWTH_BYTES_MIN: usize = 32 << 10;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) buffer: Vec<u8>,
    /// Bytes at the start of the send buffer that the socket has taken.
    pub(super) sent_bytes: usize,
    /// Unsent bytes at which the send buffer counts as full. Set before each poll of the
    /// connection.
    pub(super) bytes_max: usize,
    connection_window: i64,
    hpack_table: HpackTable,
    /// The DATA frame at the end of the send buffer, which further data of the same stream extends.
    last_data_frame: Option<LastDataFrame>,
    /// Whether HEADERS, DATA or WINDOW_UPDATE were written since the client's last ping, so its
    /// next may be a bandwidth probe.
    expects_bandwidth_probe: bool,
    /// The payload of the ping whose acknowledgement is [held back](crate::held_acks).
    held_ping_ack: Option<[u8; 8]>,
    /// Bytes of DATA that were written since the last acknowledgement of a ping.
    data_bytes_since_ping_ack: usize,
    has_written_data: bool,
}

#[derive(Clone, Copy, Debug)]
struct LastDataFrame {
    stream: u32,
    frame_offset: usize,
}

/// The state of the client's HPACK dynamic table, as far as the server has filled it.
#[derive(Debug, Default)]
struct HpackTable {
    bytes_max: usize,
    /// The next header block must begin with a dynamic table size update.
    needs_size_update: bool,
    has_content_type: bool,
    has_status: bool,
}

impl Sender {
    pub(super) fn new() -> Self {
        Self {
            buffer: Vec::new(),
            sent_bytes: 0,
            bytes_max: SEND_BUFFER_BYTES,
            connection_window: WINDOW_DEFAULT,
            hpack_table: HpackTable { bytes_max: TABLE_BYTES_DEFAULT, ..HpackTable::default() },
            last_data_frame: None,
            expects_bandwidth_probe: false,
            held_ping_ack: None,
            data_bytes_since_ping_ack: 0,
            has_written_data: false,
        }
    }

    /// Resets the flag, so call it once per ping.
    pub(super) fn take_expects_bandwidth_probe(&mut self) -> bool {
        std::mem::take(&mut self.expects_bandwidth_probe)
    }

    /// Acknowledges a ping after any earlier one, or [holds the ACK back](crate::held_acks).
    pub(super) fn acknowledge_ping(&mut self, payload: [u8; 8]) {
        self.write_held_ping_ack();
        self.held_ping_ack = Some(payload);
        // A PING after no data is a keepalive, which must not wait.
        if self.data_bytes_since_ping_ack == 0 || self.may_need_larger_window() {
            self.write_held_ping_ack();
        }
    }

    pub(super) fn holds_ping_ack(&self) -> bool {
        self.held_ping_ack.is_some()
    }

    /// Whether the client may need a larger receive window. A gRPC client decides that from the
    /// DATA bytes that arrive between its PING and the ACK.
    pub(super) fn may_need_larger_window(&self) -> bool {
        self.data_bytes_since_ping_ack >= WINDOW_GROWTH_BYTES_MIN
    }

    pub(super) fn write_held_ping_ack(&mut self) {
        if let Some(payload) = self.held_ping_ack.take() {
            self.write_frame(kind::PING, flag::ACK, WHOLE_CONNECTION, &payload);
            self.data_bytes_since_ping_ack = 0;
        }
    }

    /// Makes `buffer` the send buffer, and returns the old one, which must not be partly sent. New
    /// frames are appended to `buffer`.
    pub(super) fn replace_buffer(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        // Later data must not extend a DATA frame of the old buffer.
        self.last_data_frame = None;
        std::mem::replace(&mut self.buffer, buffer)
    }

    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        self.buffer.len() - self.sent_bytes < self.bytes_max
    }

    /// Whether the connection may handle more frames. It still can when data fills the buffer, so that
    /// a busy stream does not keep new requests out.
    #[inline]
    pub(super) fn can_reply(&self) -> bool {
        self.buffer.len() - self.sent_bytes < self.bytes_max + CONTROL_BYTES
    }

    /// Call this after bytes have moved within the buffer.
    pub(super) fn close_last_frame(&mut self) {
        self.last_data_frame = None;
    }

    /// Whether any DATA was written since the last call.
    pub(super) fn take_has_written_data(&mut self) -> bool {
        std::mem::take(&mut self.has_written_data)
    }

    pub(super) fn window(&self) -> i64 {
        self.connection_window
    }

    pub(super) fn can_write_data(&self) -> bool {
        self.connection_window > 0 && self.has_capacity()
    }

    /// Bytes of data that all streams together can write now.
    pub(super) fn capacity(&self) -> usize {
        let unsent_bytes = self.buffer.len() - self.sent_bytes;
        let window = usize::try_from(self.connection_window).unwrap_or(0);
        self.bytes_max.saturating_sub(unsent_bytes).min(window)
    }

    /// Returns false if the window exceeds HTTP/2's maximum.
    pub(super) fn widen_send_window(&mut self, bytes: u32) -> bool {
        self.connection_window += i64::from(bytes);
        self.connection_window <= WINDOW_MAX
    }

    /// Sets the size that the client allows for its HPACK dynamic table. After a change the table
    /// counts as empty, because the next header block evicts all its entries.
    pub(super) fn set_table_bytes(&mut self, bytes: u32) {
        let bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX).min(TABLE_BYTES_DEFAULT);
        if bytes_max != self.hpack_table.bytes_max {
            self.hpack_table =
                HpackTable { bytes_max, needs_size_update: true, ..HpackTable::default() };
        }
    }

    pub(super) fn write_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let frame_offset = self.buffer.len();
        let is_extendable = kind == kind::DATA && flags == flag::NONE;
        self.last_data_frame = is_extendable.then_some(LastDataFrame { stream, frame_offset });
        self.expects_bandwidth_probe |=
            matches!(kind, kind::DATA | kind::HEADERS | kind::WINDOW_UPDATE);
        FrameHeader { length: payload.len(), kind, flags, stream }.put(&mut self.buffer);
        self.buffer.extend_from_slice(payload);
    }

    pub(super) fn write_reset(&mut self, stream: u32, code: ErrorCode) {
        self.write_frame(kind::RST_STREAM, flag::NONE, stream, &code.0.to_be_bytes());
    }

    /// Writes a GOAWAY frame. The server handles no stream after `last_stream_id`. `reason` is the
    /// frame's debug data.
    pub(super) fn write_goaway(&mut self, last_stream_id: u32, code: ErrorCode, reason: &str) {
        let payload =
            [&last_stream_id.to_be_bytes()[..], &code.0.to_be_bytes()[..], reason.as_bytes()]
                .concat();
        self.write_frame(kind::GOAWAY, flag::NONE, WHOLE_CONNECTION, &payload);
    }

    pub(super) fn write_window_update(&mut self, stream: u32, bytes: u32) {
        self.write_frame(kind::WINDOW_UPDATE, flag::NONE, stream, &bytes.to_be_bytes());
    }

    /// Writes as much of `data` as the send buffer and both flow-control windows allow. Returns the
    /// number of bytes written.
    pub(super) fn write_data(
        &mut self,
        stream: u32,
        stream_window: &mut i64,
        data: &[u8],
    ) -> usize {
        let mut written = 0;
        while written < data.len() && self.can_write_data() && *stream_window > 0 {
            let window_bytes =
                usize::try_from(self.connection_window.min(*stream_window)).unwrap_or_default();
            let rest = data.get(written..).unwrap_or_default();
            let piece_bytes = self.append_data(stream, rest.get(..window_bytes).unwrap_or(rest));
            self.data_bytes_since_ping_ack =
                self.data_bytes_since_ping_ack.saturating_add(piece_bytes);
            self.connection_window -= piece_bytes as i64;
            *stream_window -= piece_bytes as i64;
            written += piece_bytes;
            self.has_written_data = true;
        }
        written
    }

    /// Appends as much of `data` as fits into one DATA frame, and returns that length. Extends the
    /// buffer's last frame if possible. This avoids a frame for each small message, which some
    /// clients treat as a flood attack.
    fn append_data(&mut self, stream: u32, data: &[u8]) -> usize {
        let Some(frame_offset) = self.extendable_frame(stream) else {
            let piece = data.get(..PAYLOAD_BYTES_MAX).unwrap_or(data);
            self.write_frame(kind::DATA, flag::NONE, stream, piece);
            return piece.len();
        };
        let free_bytes = frame_offset + HEAD_BYTES + PAYLOAD_BYTES_MAX - self.buffer.len();
        let piece = data.get(..free_bytes).unwrap_or(data);
        self.buffer.extend_from_slice(piece);
        self.set_head(frame_offset, kind::DATA, flag::NONE, stream);
        piece.len()
    }

    /// The offset of the buffer's last frame, if that is an unsent DATA frame of `stream` and is
    /// not full.
    fn extendable_frame(&self, stream: u32) -> Option<usize> {
        let last = self
            .last_data_frame
            .filter(|last| last.stream == stream && last.frame_offset >= self.sent_bytes)?;
        let payload_bytes = self.buffer.len().checked_sub(last.frame_offset + HEAD_BYTES)?;
        (payload_bytes < PAYLOAD_BYTES_MAX).then_some(last.frame_offset)
    }

    /// Ends a stream without trailers.
    pub(super) fn write_end_of_stream(&mut self, stream: u32) {
        self.write_frame(kind::DATA, flag::END_STREAM, stream, &[]);
    }

    /// Writes the initial headers of a gRPC response. Its messages and trailers are written
    /// separately.
    pub(super) fn write_grpc_head(&mut self, stream: u32, encoding: Encoding) {
        let frame_offset = self.begin_header_block();
        self.buffer.push(ENCODED_STATUS_200);
        let table = &mut self.hpack_table;
        // `content-type` enters the client's HPACK table once, if it fits. `grpc-status: 0` enters
        // later, and shifts its index.
        if table.has_content_type {
            let index = NEWEST_ENTRY_INDEX + usize::from(table.has_status);
            put_integer(&mut self.buffer, Prefix::INDEXED, index);
        } else {
            table.has_content_type = table.bytes_max >= GRPC_ENTRIES_BYTES;
            let prefix = if table.has_content_type {
                Prefix::WITH_INDEXING
            } else {
                Prefix::WITHOUT_INDEXING
            };
            put_literal(
                &mut self.buffer,
                prefix,
                CONTENT_TYPE_INDEX,
                CONTENT_TYPE.as_bytes(),
                GRPC_CONTENT_TYPE,
            );
        }
        if encoding == Encoding::Gzip {
            self.put_unindexed(NEW_NAME, b"grpc-encoding", b"gzip");
        }
        self.end_header_block(frame_offset, stream, flag::END_HEADERS);
    }

    pub(super) fn write_grpc_trailers(&mut self, stream: u32, status: &Status) {
        let frame_offset = self.begin_header_block();
        self.put_grpc_status(status);
        self.end_header_block(frame_offset, stream, flag::END_HEADERS | flag::END_STREAM);
    }

    /// Writes a gRPC response that has only a status ("Trailers-Only").
    pub(super) fn write_grpc_status_only(
        &mut self,
        stream: u32,
        http_status: StatusCode,
        status: &Status,
    ) {
        let frame_offset = self.begin_header_block();
        self.put_http_status(http_status);
        self.put_unindexed(CONTENT_TYPE_INDEX, CONTENT_TYPE.as_bytes(), GRPC_CONTENT_TYPE);
        self.put_grpc_status(status);
        // gRPC requires `grpc-accept-encoding` if the request's encoding was refused.
        if status.code == Code::Unimplemented {
            self.put_unindexed(NEW_NAME, b"grpc-accept-encoding", grpc::ENCODINGS);
        }
        self.end_header_block(frame_offset, stream, flag::END_HEADERS | flag::END_STREAM);
    }

    /// Writes the headers of a response that is not gRPC. `end_flag` is `END_STREAM` if no body
    /// follows, or else `NONE`.
    pub(super) fn write_http_head(
        &mut self,
        stream: u32,
        http_status: StatusCode,
        headers: &HeaderMap,
        end_flag: u8,
    ) {
        let frame_offset = self.begin_header_block();
        self.put_http_status(http_status);
        for (name, value) in headers {
            self.put_unindexed(NEW_NAME, name.as_ref(), value.as_bytes());
        }
        self.end_header_block(frame_offset, stream, flag::END_HEADERS | end_flag);
    }

    /// Writes a field that does not enter the client's table. `name_index` is the index of `name`
    /// in HPACK's static table, or [`NEW_NAME`].
    fn put_unindexed(&mut self, name_index: usize, name: &[u8], value: &[u8]) {
        put_literal(&mut self.buffer, Prefix::WITHOUT_INDEXING, name_index, name, value);
    }

    fn put_http_status(&mut self, http_status: StatusCode) {
        if http_status == StatusCode::OK {
            self.buffer.push(ENCODED_STATUS_200);
        } else {
            self.put_unindexed(STATUS_INDEX, b":status", http_status.as_str().as_bytes());
        }
    }

    /// Writes the fields `grpc-status` and `grpc-message`. The status OK, which has no message,
    /// enters the client's HPACK table, and then takes a byte.
    fn put_grpc_status(&mut self, status: &Status) {
        let table = &mut self.hpack_table;
        let is_ok = status.code == Code::Ok;
        if is_ok && table.has_status {
            return put_integer(&mut self.buffer, Prefix::INDEXED, NEWEST_ENTRY_INDEX);
        }
        // Add `grpc-status: 0` to the HPACK table only after `content-type`, so that the indexes of
        // both are known.
        let enters_table = is_ok && table.has_content_type;
        table.has_status |= enters_table;
        let prefix = if enters_table { Prefix::WITH_INDEXING } else { Prefix::WITHOUT_INDEXING };
        let code = (status.code as u32).to_string();
        put_literal(&mut self.buffer, prefix, NEW_NAME, GRPC_STATUS.as_bytes(), code.as_bytes());
        if !status.message.is_empty() {
            let message = grpc::encode_message(&status.message);
            self.put_unindexed(NEW_NAME, b"grpc-message", &message);
        }
    }

    /// Reserves the head of a HEADERS frame, and returns the frame's offset in the send buffer.
    fn begin_header_block(&mut self) -> usize {
        // Later data must not extend a DATA frame that is no longer the buffer's last frame.
        self.last_data_frame = None;
        self.expects_bandwidth_probe = true;
        let frame_offset = self.buffer.len();
        self.buffer.extend_from_slice(&[0; HEAD_BYTES]);
        if std::mem::take(&mut self.hpack_table.needs_size_update) {
            // Resize the client's HPACK table to 0 first, which evicts all its entries.
            put_integer(&mut self.buffer, Prefix::TABLE_SIZE_UPDATE, 0);
            if self.hpack_table.bytes_max > 0 {
                put_integer(
                    &mut self.buffer,
                    Prefix::TABLE_SIZE_UPDATE,
                    self.hpack_table.bytes_max,
                );
            }
        }
        frame_offset
    }

    /// Completes the HEADERS frame at `frame_offset`. A header block that is too long is split into
    /// CONTINUATION frames.
    fn end_header_block(&mut self, frame_offset: usize, stream: u32, flags: u8) {
        if self.buffer.len() - frame_offset - HEAD_BYTES > PAYLOAD_BYTES_MAX {
            self.split_header_block(frame_offset, stream, flags);
        } else {
            self.set_head(frame_offset, kind::HEADERS, flags, stream);
        }
    }

    /// Writes the head of the buffer's last frame, which begins at `frame_offset`.
    fn set_head(&mut self, frame_offset: usize, kind: u8, flags: u8, stream: u32) {
        let frame = self.buffer.get_mut(frame_offset..).unwrap_or_default();
        if let Some((head, payload)) = frame.split_first_chunk_mut() {
            *head = FrameHeader { length: payload.len(), kind, flags, stream }.to_bytes();
        }
    }

    #[cold]
    fn split_header_block(&mut self, frame_offset: usize, stream: u32, flags: u8) {
        let block = self.buffer.split_off(frame_offset);
        let block = block.get(HEAD_BYTES..).unwrap_or_default();
        let frame_count = block.len().div_ceil(PAYLOAD_BYTES_MAX);
        for (nth, piece) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
            let kind = if nth == 0 { kind::HEADERS } else { kind::CONTINUATION };
            let mut frame_flags = if nth == 0 { flags & !flag::END_HEADERS } else { flag::NONE };
            if nth + 1 == frame_count {
                frame_flags |= flag::END_HEADERS;
            }
            self.write_frame(kind, frame_flags, stream, piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::http2::hpack::{HeaderDecoder, HeaderFields};

    use super::*;

    /// Decodes the header blocks in `sender`'s buffer.
    fn blocks(sender: &mut Sender, decoder: &mut HeaderDecoder) -> Vec<Vec<(String, String)>> {
        let out = std::mem::take(&mut sender.buffer);
        let mut rest = &out[..];
        let mut read = Vec::new();
        let mut block = Vec::new();
        while let Some(head) = FrameHeader::parse(rest) {
            let payload = &rest[HEAD_BYTES..HEAD_BYTES + head.length];
            rest = &rest[HEAD_BYTES + head.length..];
            if !matches!(head.kind, kind::HEADERS | kind::CONTINUATION) {
                continue;
            }
            block.extend_from_slice(payload);
            if head.has(flag::END_HEADERS) {
                let mut fields = HeaderFields::new(1 << 20);
                decoder.decode(&block, &mut fields).unwrap();
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                read.push(fields.iter().map(|(name, value)| (text(name), text(value))).collect());
                block.clear();
            }
        }
        assert!(rest.is_empty() && block.is_empty());
        read
    }

    fn pair(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn blocks_say_the_same_whatever_the_table() {
        let head = vec![pair(":status", "200"), pair("content-type", "application/grpc")];
        let trailers = vec![pair("grpc-status", "0")];
        for table_bytes in [0, 50, 200, 4096] {
            let mut sender = Sender::new();
            let mut decoder = HeaderDecoder::new(table_bytes);
            sender.set_table_bytes(table_bytes as u32);
            for round in 0..3 {
                sender.write_grpc_head(1, Encoding::Identity);
                sender.write_grpc_head(3, Encoding::Identity);
                sender.write_grpc_trailers(1, &Status::OK);
                sender.write_grpc_trailers(3, &Status::new(Code::Unknown, "why\n"));
                sender.write_grpc_head(5, Encoding::Identity);
                let bytes = sender.buffer.len();
                let read = blocks(&mut sender, &mut decoder);
                assert_eq!(read[..3], [head.clone(), head.clone(), trailers.clone()]);
                assert_eq!(read[3], [pair("grpc-status", "2"), pair("grpc-message", "why%0A")]);
                assert_eq!(read[4], head);
                if round > 0 && table_bytes >= 200 {
                    assert!(bytes < 110, "{bytes}");
                }
            }
            // Smaller in the middle of the connection, and larger again.
            for table_bytes in [20, 4096] {
                sender.set_table_bytes(table_bytes);
                sender.write_grpc_head(7, Encoding::Identity);
                sender.write_grpc_trailers(7, &Status::OK);
                let mut decoder = HeaderDecoder::new(4096);
                let read = blocks(&mut sender, &mut decoder);
                assert_eq!(read, [head.clone(), trailers.clone()]);
            }
        }
    }

    #[test]
    fn a_long_block_is_split_into_frames() {
        let mut sender = Sender::new();
        let text = "x".repeat(40_000);
        sender.write_grpc_status_only(
            1,
            StatusCode::OK,
            &Status::new(Code::Internal, text.clone()),
        );
        assert_eq!(sender.buffer[3], kind::HEADERS);
        assert_eq!(sender.buffer[4], flag::END_STREAM);
        let read = blocks(&mut sender, &mut HeaderDecoder::new(4096));
        assert_eq!(read[0].last().unwrap(), &pair("grpc-message", &text));
    }

    #[test]
    fn small_messages_of_one_stream_share_a_frame() {
        let mut sender = Sender::new();
        let mut window = 60_000;
        let lengths = |sender: &Sender| {
            let mut rest = &sender.buffer[..];
            let mut lengths = Vec::new();
            while let Some(head) = FrameHeader::parse(rest) {
                lengths.push((head.stream, head.length));
                rest = &rest[HEAD_BYTES + head.length..];
            }
            assert!(rest.is_empty());
            lengths
        };
        for _ in 0..3 {
            assert_eq!(sender.write_data(1, &mut window, &[7; 6000]), 6000);
        }
        assert_eq!(sender.write_data(3, &mut window, &[8; 10]), 10);
        assert_eq!(sender.write_data(1, &mut window, &[9; 10]), 10);
        assert_eq!(lengths(&sender), [(1, 16_384), (1, 1616), (3, 10), (1, 10)]);
        // Data is not added to a frame that is partly sent, nor to a frame of an old buffer.
        sender.sent_bytes = sender.buffer.len() - 5;
        assert_eq!(sender.write_data(1, &mut window, &[9; 10]), 10);
        assert_eq!(lengths(&sender).len(), 5);
        let bytes = sender.buffer.len();
        sender.replace_buffer(vec![0; bytes]);
        sender.sent_bytes = 0;
        assert_eq!(sender.write_data(1, &mut window, &[9; 10]), 10);
        assert_eq!(sender.buffer.len(), bytes + HEAD_BYTES + 10);
    }

    #[test]
    fn data_respects_both_windows() {
        let mut sender = Sender::new();
        let data = vec![7; 100_000];
        let mut window = 20_000;
        assert_eq!(sender.write_data(1, &mut window, &data), 20_000);
        assert_eq!(window, 0);
        window = 1_000_000;
        assert_eq!(sender.write_data(1, &mut window, &data), 65_535 - 20_000);
        assert!(!sender.can_write_data());
        assert!(sender.widen_send_window(10));
        assert_eq!(sender.write_data(1, &mut window, &data), 10);
        assert!(!sender.widen_send_window(u32::MAX));
    }
}
