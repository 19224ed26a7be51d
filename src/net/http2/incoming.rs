//! Incomplete frames and header blocks of a client, and the decoder of its headers.

#![deny(clippy::indexing_slicing)]

use std::cell::Cell;

use urd_proto::http2::frame::{ErrorCode, FrameHeader, HEAD_BYTES, PAYLOAD_BYTES_MAX, flag, kind};
use urd_proto::http2::hpack::{HeaderDecoder, HeaderFields, TABLE_BYTES_DEFAULT};

use super::failure::{Http2Failure, frame_size_error, protocol_error};

/// A header block may have this many CONTINUATION frames, and one more for each
/// `CONTINUATION_BYTES_MIN` bytes.
const CONTINUATIONS_MAX: usize = 16;
const CONTINUATION_BYTES_MIN: usize = 4096;
/// The buffer for a partly received frame is reused up to this capacity. A larger one is freed.
pub(super) const REUSED_FRAME_BYTES_MAX: usize = 1024;
/// The buffer of a decoded header list is freed above this size. A short HPACK block can decode to
/// megabytes.
const REUSED_LIST_BYTES_MAX: usize = 16 * 1024;

thread_local! {
    /// The memory of the last header list. The connections of a thread share it, so that it stays
    /// in the CPU's cache.
    pub(super) static SPARE_FIELDS: Cell<Option<HeaderFields>> = const { Cell::new(None) };
}

#[derive(Debug)]
pub(super) struct Incoming {
    partial_frame: Vec<u8>,
    partial_block: Option<Box<HeaderBlock>>,
    decoder: HeaderDecoder,
    list_bytes_max: usize,
    /// The client's first SETTINGS frame has arrived.
    pub(super) has_settings: bool,
}

/// A header block in several frames.
#[derive(Debug)]
pub(super) struct HeaderBlock {
    pub(super) stream: u32,
    pub(super) ends_stream: bool,
    pub(super) bytes: Vec<u8>,
    continuations: usize,
}

impl Incoming {
    pub(super) fn new(list_bytes_max: usize) -> Self {
        Self {
            partial_frame: Vec::new(),
            partial_block: None,
            decoder: HeaderDecoder::new(TABLE_BYTES_DEFAULT),
            list_bytes_max,
            has_settings: false,
        }
    }

    pub(super) fn has_partial_frame(&self) -> bool {
        !self.partial_frame.is_empty()
    }

    pub(super) fn keep_partial_frame(&mut self, bytes: &[u8]) {
        self.partial_frame.extend_from_slice(bytes);
    }

    /// Fills a partly received frame from `input`. Returns the frame once complete; give its buffer
    /// back to [`Incoming::reuse_frame_buffer`].
    pub(super) fn complete_frame(
        &mut self,
        input: &mut &[u8],
    ) -> Result<Option<(FrameHeader, Vec<u8>)>, Http2Failure> {
        self.fill_frame_up_to(HEAD_BYTES, input);
        let Some(head) = FrameHeader::parse(&self.partial_frame) else { return Ok(None) };
        check_frame_length(head)?;
        self.fill_frame_up_to(HEAD_BYTES + head.length, input);
        if self.partial_frame.len() != HEAD_BYTES + head.length {
            return Ok(None);
        }
        Ok(Some((head, std::mem::take(&mut self.partial_frame))))
    }

    /// Splits a partly received DATA frame in two, and returns the first, which has what has arrived.
    /// Its payload follows [`HEAD_BYTES`] bytes.
    pub(super) fn split_partial_data(&mut self) -> Option<(FrameHeader, Vec<u8>)> {
        let head = FrameHeader::parse(&self.partial_frame)?;
        let length = self.partial_frame.len() - HEAD_BYTES;
        if head.kind != kind::DATA || head.has(flag::PADDED) || length == 0 {
            return None;
        }
        let frame = std::mem::take(&mut self.partial_frame);
        FrameHeader { length: head.length - length, ..head }.put(&mut self.partial_frame);
        Some((FrameHeader { length, flags: flag::NONE, ..head }, frame))
    }

    /// Whether a partly received frame takes more memory than an idle connection may keep.
    #[inline]
    pub(super) fn has_long_partial_frame(&self) -> bool {
        self.partial_frame.capacity() > REUSED_FRAME_BYTES_MAX
    }

    /// The length of such a frame, and how many of its bytes are missing.
    pub(super) fn long_partial_frame(&self) -> Option<(usize, usize)> {
        let head =
            FrameHeader::parse(&self.partial_frame).filter(|_| self.has_long_partial_frame())?;
        Some((head.length, (HEAD_BYTES + head.length).saturating_sub(self.partial_frame.len())))
    }

    fn fill_frame_up_to(&mut self, bytes: usize, input: &mut &[u8]) {
        let missing = bytes.saturating_sub(self.partial_frame.len()).min(input.len());
        self.partial_frame.extend_from_slice(input.split_off(..missing).unwrap_or_default());
    }

    pub(super) fn reuse_frame_buffer(&mut self, mut frame: Vec<u8>) {
        frame.clear();
        if frame.capacity() <= REUSED_FRAME_BYTES_MAX {
            self.partial_frame = frame;
        }
    }

    pub(super) fn has_partial_block(&self) -> bool {
        self.partial_block.is_some()
    }

    #[inline]
    pub(super) fn partial_block_bytes(&self) -> usize {
        self.partial_block.as_ref().map_or(0, |block| block.bytes.len())
    }

    #[inline]
    pub(super) fn partial_frame_bytes(&self) -> usize {
        self.partial_frame.capacity()
    }

    pub(super) fn begin_block(&mut self, stream: u32, ends_stream: bool, block: &[u8]) {
        let bytes = block.to_vec();
        self.partial_block =
            Some(Box::new(HeaderBlock { stream, ends_stream, bytes, continuations: 0 }));
    }

    /// Adds a CONTINUATION frame to the header block. Returns the block when it is complete. The
    /// caller has already refused a CONTINUATION without an open block.
    pub(super) fn continue_block(
        &mut self,
        head: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Box<HeaderBlock>>, Http2Failure> {
        let Some(mut block) = self.partial_block.take() else { return Ok(None) };
        if block.stream != head.stream {
            return Err(protocol_error("CONTINUATION for another stream"));
        }
        block.continuations += 1;
        block.bytes.extend_from_slice(payload);
        // Allow more frames as the block grows, so that a large block passes, but a flood of tiny
        // frames does not.
        let continuations_max = CONTINUATIONS_MAX + block.bytes.len() / CONTINUATION_BYTES_MIN;
        if block.continuations > continuations_max || block.bytes.len() > self.list_bytes_max {
            return Err(Http2Failure::Protocol(
                ErrorCode::ENHANCE_YOUR_CALM,
                "header block too large",
            ));
        }
        if head.has(flag::END_HEADERS) {
            return Ok(Some(block));
        }
        self.partial_block = Some(block);
        Ok(None)
    }

    /// Decodes a complete header block. Give the result to [`reuse_fields`] afterwards.
    pub(super) fn decode(&mut self, block: &[u8]) -> Result<HeaderFields, Http2Failure> {
        let mut fields = SPARE_FIELDS.take().unwrap_or_else(|| HeaderFields::new(0));
        fields.set_list_bytes_max(self.list_bytes_max);
        match self.decoder.decode(block, &mut fields) {
            Ok(()) => Ok(fields),
            Err(_) => Err(Http2Failure::Protocol(ErrorCode::COMPRESSION_ERROR, "header block")),
        }
    }
}

/// Keeps the memory of a header list for the next one, unless the list is long.
pub(super) fn reuse_fields(fields: HeaderFields) {
    if fields.list_bytes() <= REUSED_LIST_BYTES_MAX {
        SPARE_FIELDS.set(Some(fields));
    }
}

pub(super) fn check_frame_length(head: FrameHeader) -> Result<(), Http2Failure> {
    if head.length > PAYLOAD_BYTES_MAX { Err(frame_size_error()) } else { Ok(()) }
}
