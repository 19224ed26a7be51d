//! The send buffer of a connection: frames in the order in which they are sent.
//!
//! The connection's task sends the buffer once a poll. A small response is written as three frames at once. Data that
//! exceeds a window or the buffer waits with its stream until [`Sender::is_open`].
//!
//! The header blocks of gRPC responses are nearly always the same. Their fields enter the client's dynamic table when they
//! are first sent, and take one or two bytes later. A client with a smaller table gets literals.

#![deny(clippy::indexing_slicing)]

use http::{HeaderMap, StatusCode};
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader, HEAD_BYTES, PAYLOAD_BYTES_MAX, WINDOW_DEFAULT, WINDOW_MAX, flag, kind,
};
use urd_proto::http2::hpack::{
    ENTRY_OVERHEAD_BYTES, STATIC_ENTRIES, TABLE_BYTES_DEFAULT, put_integer, put_literal,
};
use urd_rpc::{Code, Status};

use crate::grpc::{self, Encoding};
use crate::options::SEND_BUFFER_BYTES;

const CONTENT_TYPE: &str = "content-type";
/// The index of the name `content-type` in HPACK's static table.
const CONTENT_TYPE_INDEX: usize = 31;
const GRPC: &[u8] = b"application/grpc";
const GRPC_STATUS: &str = "grpc-status";
/// The HPACK encoding of `:status: 200`, an entry of the static table.
const STATUS_200: u8 = 0x88;
/// The index of the name `:status` in HPACK's static table, for literals.
const STATUS_INDEX: usize = 8;
/// Size of the entries `content-type: application/grpc` and `grpc-status: 0` in the client's dynamic table.
const ENTRIES_BYTES: usize =
    2 * ENTRY_OVERHEAD_BYTES + CONTENT_TYPE.len() + GRPC.len() + GRPC_STATUS.len() + 1;
/// HPACK's bit patterns and prefix lengths: literal with indexing, literal without indexing, indexed field, table size update.
const ENTERING: (u8, u32) = (0x40, 6);
const LITERAL: (u8, u32) = (0x00, 4);
const INDEXED: (u8, u32) = (0x80, 7);
const RESIZE: (u8, u32) = (0x20, 5);

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) out: Vec<u8>,
    /// Bytes at the start of the send buffer `out` that the socket has taken.
    pub(super) sent: usize,
    /// Unsent bytes at which the send buffer counts as full. Set before each poll of the connection.
    pub(super) bytes_max: usize,
    /// The connection's flow-control window.
    window: i64,
    table: Table,
    /// The DATA frame at the end of the send buffer, which further data of the same stream extends.
    last_data: Option<LastData>,
    /// Whether HEADERS, DATA or WINDOW_UPDATE were written since the client's last ping, so its next may be a bandwidth probe.
    measurable: bool,
}

#[derive(Clone, Copy, Debug)]
struct LastData {
    stream: u32,
    /// The offset of the DATA frame in the send buffer.
    at: usize,
}

/// The state of the client's HPACK dynamic table, as far as the server has filled it.
#[derive(Debug, Default)]
struct Table {
    bytes_max: usize,
    /// The next header block must begin with a dynamic table size update.
    resized: bool,
    has_content_type: bool,
    has_status: bool,
}

impl Sender {
    pub(super) fn new() -> Self {
        Self {
            out: Vec::new(),
            sent: 0,
            bytes_max: SEND_BUFFER_BYTES,
            window: WINDOW_DEFAULT,
            table: Table { bytes_max: TABLE_BYTES_DEFAULT, ..Table::default() },
            last_data: None,
            measurable: false,
        }
    }

    /// Whether HEADERS, DATA or WINDOW_UPDATE were written since the client's previous ping. If so, its new ping may be a gRPC
    /// bandwidth probe, not part of a ping flood. Resets the flag, so call it once per ping.
    pub(super) fn take_measurable(&mut self) -> bool {
        std::mem::take(&mut self.measurable)
    }

    /// Whether the buffer has acknowledgements of pings, and nothing else.
    pub(super) fn has_only_acks(&self) -> bool {
        // Bytes 3 and 4 of a frame are its type and flags. A ping's payload has 8 bytes.
        let is_ack = |frame: &[u8]| frame.get(3..5) == Some(&[kind::PING, flag::ACK]);
        self.sent == 0 && !self.out.is_empty() && self.out.chunks(HEAD_BYTES + 8).all(is_ack)
    }

    pub(super) fn renew(&mut self, out: Vec<u8>) {
        self.out = out;
        self.last_data = None;
    }

    /// Whether the send buffer has fewer unsent bytes than its limit.
    pub(super) fn has_capacity(&self) -> bool {
        self.out.len() - self.sent < self.bytes_max
    }

    /// Whether the connection's flow-control window and the send buffer both allow more DATA.
    pub(super) fn is_open(&self) -> bool {
        self.window > 0 && self.has_capacity()
    }

    /// Bytes of data that all streams together can write now.
    pub(super) fn capacity(&self) -> usize {
        let unsent = self.out.len() - self.sent;
        let window = usize::try_from(self.window).unwrap_or(0);
        self.bytes_max.saturating_sub(unsent).min(window)
    }

    /// Adds `bytes` to the connection's flow-control window. Returns false if the window then exceeds HTTP/2's maximum.
    pub(super) fn widen(&mut self, bytes: u32) -> bool {
        self.window += i64::from(bytes);
        self.window <= WINDOW_MAX
    }

    /// Sets the size that the client allows for its dynamic table.
    pub(super) fn set_table_bytes(&mut self, bytes: u32) {
        let bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX).min(TABLE_BYTES_DEFAULT);
        if bytes_max != self.table.bytes_max {
            self.table = Table { bytes_max, resized: true, ..Table::default() };
        }
    }

    /// Appends a frame to the send buffer. Records whether later data may extend it (`last_data`), and whether the client may
    /// react with a ping that measures the bandwidth (`measurable`).
    pub(super) fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let at = self.out.len();
        let is_plain_data = kind == kind::DATA && flags == 0;
        self.last_data = if is_plain_data { Some(LastData { stream, at }) } else { None };
        self.measurable |= matches!(kind, kind::DATA | kind::HEADERS | kind::WINDOW_UPDATE);
        FrameHeader { length: payload.len(), kind, flags, stream }.put(&mut self.out);
        self.out.extend_from_slice(payload);
    }

    pub(super) fn reset(&mut self, stream: u32, code: ErrorCode) {
        self.frame(kind::RST_STREAM, 0, stream, &code.0.to_be_bytes());
    }

    pub(super) fn go_away(&mut self, stream_last: u32, code: ErrorCode, reason: &str) {
        let payload =
            [&stream_last.to_be_bytes()[..], &code.0.to_be_bytes()[..], reason.as_bytes()].concat();
        self.frame(kind::GOAWAY, 0, 0, &payload);
    }

    pub(super) fn window_update(&mut self, stream: u32, bytes: u32) {
        self.frame(kind::WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes());
    }

    /// Writes as much of `data` as the send buffer and both flow-control windows allow. Returns the number of bytes written.
    pub(super) fn data(&mut self, stream: u32, window: &mut i64, data: &[u8]) -> usize {
        let mut written = 0;
        while written < data.len() && self.is_open() && *window > 0 {
            let open = usize::try_from(self.window.min(*window)).unwrap_or_default();
            let rest = data.get(written..).unwrap_or_default();
            let joined = self.join_last_data(stream, rest.get(..open).unwrap_or(rest));
            let piece = if joined > 0 {
                joined
            } else {
                let piece = rest.len().min(open).min(PAYLOAD_BYTES_MAX);
                self.frame(kind::DATA, 0, stream, rest.get(..piece).unwrap_or_default());
                piece
            };
            self.window -= piece as i64;
            *window -= piece as i64;
            written += piece;
        }
        written
    }

    /// Appends data to the buffer's last frame, if that is an unsent DATA frame of `stream`. Returns the bytes appended. This
    /// avoids a frame for each small message, which some clients treat as a flood attack.
    fn join_last_data(&mut self, stream: u32, data: &[u8]) -> usize {
        let Some(LastData { stream: last, at }) = self.last_data else { return 0 };
        if last != stream || at < self.sent {
            return 0;
        }
        let Some(length) = self.out.len().checked_sub(at + HEAD_BYTES) else { return 0 };
        let piece = data.len().min(PAYLOAD_BYTES_MAX.saturating_sub(length));
        self.out.extend_from_slice(data.get(..piece).unwrap_or_default());
        self.set_head(at, kind::DATA, 0, stream);
        piece
    }

    /// Ends a stream without trailers.
    pub(super) fn end(&mut self, stream: u32) {
        self.frame(kind::DATA, flag::END_STREAM, stream, &[]);
    }

    /// Writes the initial headers of a gRPC response. Its messages and trailers are written separately.
    pub(super) fn grpc_head(&mut self, stream: u32, encoding: Encoding) {
        let at = self.begin_block();
        self.out.push(STATUS_200);
        let table = &mut self.table;
        // `content-type` enters the client's HPACK table once, if it fits. `grpc-status: 0` enters later, and shifts its index.
        if table.has_content_type {
            let index = STATIC_ENTRIES + 1 + usize::from(table.has_status);
            put_integer(&mut self.out, INDEXED.0, INDEXED.1, index);
        } else {
            table.has_content_type = table.bytes_max >= ENTRIES_BYTES;
            let (bits, prefix) = if table.has_content_type { ENTERING } else { LITERAL };
            put_literal(&mut self.out, bits, prefix, CONTENT_TYPE_INDEX, b"", GRPC);
        }
        if encoding == Encoding::Gzip {
            self.put_unindexed(0, b"grpc-encoding", b"gzip");
        }
        self.end_block(at, stream, flag::END_HEADERS);
    }

    /// Ends a gRPC response whose headers were already sent, by writing its trailers.
    pub(super) fn grpc_trailers(&mut self, stream: u32, status: &Status) {
        let at = self.begin_block();
        self.put_status(status);
        self.end_block(at, stream, flag::END_HEADERS | flag::END_STREAM);
    }

    /// Writes a gRPC response that has only a status ("Trailers-Only").
    pub(super) fn grpc_status_only(&mut self, stream: u32, http: StatusCode, status: &Status) {
        let at = self.begin_block();
        self.put_http_status(http);
        self.put_unindexed(CONTENT_TYPE_INDEX, b"", GRPC);
        self.put_status(status);
        // gRPC requires `grpc-accept-encoding` if the request's encoding was refused.
        if status.code == Code::Unimplemented {
            self.put_unindexed(0, b"grpc-accept-encoding", grpc::ENCODINGS);
        }
        self.end_block(at, stream, flag::END_HEADERS | flag::END_STREAM);
    }

    /// Writes the headers of a response that is not gRPC. `ends`: there is no body.
    pub(super) fn http_head(
        &mut self,
        stream: u32,
        http: StatusCode,
        headers: &HeaderMap,
        ends: bool,
    ) {
        let at = self.begin_block();
        self.put_http_status(http);
        for (name, value) in headers {
            self.put_unindexed(0, name.as_ref(), value.as_bytes());
        }
        let ends = if ends { flag::END_STREAM } else { 0 };
        self.end_block(at, stream, flag::END_HEADERS | ends);
    }

    /// Writes a field that does not enter the client's table. `name_index` is its name in HPACK's static table, or 0 for `name`.
    fn put_unindexed(&mut self, name_index: usize, name: &[u8], value: &[u8]) {
        let (bits, prefix) = LITERAL;
        put_literal(&mut self.out, bits, prefix, name_index, name, value);
    }

    fn put_http_status(&mut self, http: StatusCode) {
        if http == StatusCode::OK {
            self.out.push(STATUS_200);
        } else {
            self.put_unindexed(STATUS_INDEX, b"", http.as_str().as_bytes());
        }
    }

    /// Writes the fields `grpc-status` and `grpc-message`. The status OK enters the client's HPACK table, and then takes a byte.
    fn put_status(&mut self, status: &Status) {
        let table = &mut self.table;
        let is_ok = status.code == Code::Ok;
        if is_ok && table.has_status {
            return put_integer(&mut self.out, INDEXED.0, INDEXED.1, STATIC_ENTRIES + 1);
        }
        // Add `grpc-status: 0` to the HPACK table only after `content-type`, so that the indexes of both are known.
        let enters = is_ok && table.has_content_type;
        table.has_status |= enters;
        let (bits, prefix) = if enters { ENTERING } else { LITERAL };
        let code = (status.code as u32).to_string();
        put_literal(&mut self.out, bits, prefix, 0, GRPC_STATUS.as_bytes(), code.as_bytes());
        if !status.message.is_empty() {
            let message = grpc::encode_message(&status.message);
            self.put_unindexed(0, b"grpc-message", &message);
        }
    }

    /// Reserves the head of a HEADERS frame, and returns the frame's offset in the send buffer.
    fn begin_block(&mut self) -> usize {
        self.last_data = None;
        self.measurable = true;
        let at = self.out.len();
        self.out.extend_from_slice(&[0; HEAD_BYTES]);
        if std::mem::take(&mut self.table.resized) {
            // Resize the client's HPACK table to 0 first, which evicts all its entries.
            put_integer(&mut self.out, RESIZE.0, RESIZE.1, 0);
            if self.table.bytes_max > 0 {
                put_integer(&mut self.out, RESIZE.0, RESIZE.1, self.table.bytes_max);
            }
        }
        at
    }

    /// Completes the HEADERS frame at offset `at`. A header block that is too long is split into CONTINUATION frames.
    fn end_block(&mut self, at: usize, stream: u32, flags: u8) {
        if self.out.len() - at - HEAD_BYTES > PAYLOAD_BYTES_MAX {
            self.split_block(at, stream, flags);
        } else {
            self.set_head(at, kind::HEADERS, flags, stream);
        }
    }

    /// Writes the head of the buffer's last frame, which begins at offset `at`.
    fn set_head(&mut self, at: usize, kind: u8, flags: u8, stream: u32) {
        let frame = self.out.get_mut(at..).unwrap_or_default();
        if let Some((head, payload)) = frame.split_first_chunk_mut() {
            *head = FrameHeader { length: payload.len(), kind, flags, stream }.to_bytes();
        }
    }

    /// Rewrites the oversized header block at offset `at` of the send buffer as a HEADERS frame and CONTINUATION frames.
    #[cold]
    fn split_block(&mut self, at: usize, stream: u32, flags: u8) {
        let block = self.out.split_off(at);
        let block = block.get(HEAD_BYTES..).unwrap_or_default();
        let pieces = block.len().div_ceil(PAYLOAD_BYTES_MAX);
        for (nth, piece) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
            let kind = if nth == 0 { kind::HEADERS } else { kind::CONTINUATION };
            let mut own = if nth == 0 { flags & !flag::END_HEADERS } else { 0 };
            if nth + 1 == pieces {
                own |= flag::END_HEADERS;
            }
            self.frame(kind, own, stream, piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::http2::hpack::{HeaderDecoder, HeaderFields};

    use super::*;

    /// Decodes the header blocks in `sender`'s buffer.
    fn blocks(sender: &mut Sender, decoder: &mut HeaderDecoder) -> Vec<Vec<(String, String)>> {
        let out = std::mem::take(&mut sender.out);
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
                sender.grpc_head(1, Encoding::Identity);
                sender.grpc_head(3, Encoding::Identity);
                sender.grpc_trailers(1, &Status::OK);
                sender.grpc_trailers(3, &Status::new(Code::Unknown, "why\n"));
                sender.grpc_head(5, Encoding::Identity);
                let bytes = sender.out.len();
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
                sender.grpc_head(7, Encoding::Identity);
                sender.grpc_trailers(7, &Status::OK);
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
        sender.grpc_status_only(1, StatusCode::OK, &Status::new(Code::Internal, text.clone()));
        assert_eq!(sender.out[3], kind::HEADERS);
        assert_eq!(sender.out[4], flag::END_STREAM);
        let read = blocks(&mut sender, &mut HeaderDecoder::new(4096));
        assert_eq!(read[0].last().unwrap(), &pair("grpc-message", &text));
    }

    #[test]
    fn small_messages_of_one_stream_share_a_frame() {
        let mut sender = Sender::new();
        let mut window = 60_000;
        let lengths = |sender: &Sender| {
            let mut rest = &sender.out[..];
            let mut lengths = Vec::new();
            while let Some(head) = FrameHeader::parse(rest) {
                lengths.push((head.stream, head.length));
                rest = &rest[HEAD_BYTES + head.length..];
            }
            assert!(rest.is_empty());
            lengths
        };
        for _ in 0..3 {
            assert_eq!(sender.data(1, &mut window, &[7; 6000]), 6000);
        }
        assert_eq!(sender.data(3, &mut window, &[8; 10]), 10);
        assert_eq!(sender.data(1, &mut window, &[9; 10]), 10);
        assert_eq!(lengths(&sender), [(1, 16_384), (1, 1616), (3, 10), (1, 10)]);
        // Data is not added to a frame that is partly sent, nor to a frame of an old buffer.
        sender.sent = sender.out.len() - 5;
        assert_eq!(sender.data(1, &mut window, &[9; 10]), 10);
        assert_eq!(lengths(&sender).len(), 5);
        let bytes = sender.out.len();
        sender.renew(vec![0; bytes]);
        sender.sent = 0;
        assert_eq!(sender.data(1, &mut window, &[9; 10]), 10);
        assert_eq!(sender.out.len(), bytes + HEAD_BYTES + 10);
    }

    #[test]
    fn data_respects_both_windows() {
        let mut sender = Sender::new();
        let data = vec![7; 100_000];
        let mut window = 20_000;
        assert_eq!(sender.data(1, &mut window, &data), 20_000);
        assert_eq!(window, 0);
        window = 1_000_000;
        assert_eq!(sender.data(1, &mut window, &data), 65_535 - 20_000);
        assert!(!sender.is_open());
        assert!(sender.widen(10));
        assert_eq!(sender.data(1, &mut window, &data), 10);
        assert!(!sender.widen(u32::MAX));
    }
}
