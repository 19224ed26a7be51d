//! Sends a message as one HTTP chunk, although it is produced in pieces.
//!
//! Some clients of the gateway parse each chunk as one JSON text, and `hyper` makes a chunk of each
//! piece. The pieces of such a message therefore bypass it: the body leaves them here with their
//! framing, and reports no progress to `hyper`. They are written when `hyper` flushes the socket,
//! which it does only after it has written everything that it has buffered.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use hyper::rt::{Read, ReadBufCursor, Write};
use urd_base::waker::WakerSlot;
use urd_rpc::BodyPieces;

/// The state of one connection, which its response body and its [`LongChunkIo`] share.
#[derive(Default)]
pub(super) struct LongChunks(RefCell<State>);

#[derive(Default)]
struct State {
    unwritten: VecDeque<Bytes>,
    is_in_chunk: bool,
    body_waker: WakerSlot,
}

impl LongChunks {
    /// The next piece of a chunked `body` that is a whole message, for `hyper` to send.
    pub(super) fn poll_whole_piece(
        &self,
        body: &mut impl BodyPieces,
        context: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        let state = &mut *self.0.borrow_mut();
        if state.unwritten.is_empty() {
            let Some(piece) = ready!(body.poll_piece(context)) else { return Poll::Ready(None) };
            let announced_bytes = body.announced_bytes();
            if !state.is_in_chunk {
                if announced_bytes == 0 {
                    return Poll::Ready(Some(piece));
                }
                let head = format!("{:x}\r\n", piece.len() + announced_bytes);
                state.unwritten.push_back(head.into());
            }
            state.unwritten.push_back(piece);
            state.is_in_chunk = announced_bytes > 0;
            if !state.is_in_chunk {
                state.unwritten.push_back(Bytes::from_static(b"\r\n"));
            }
        }
        state.body_waker.register(context.waker());
        Poll::Pending
    }
}

/// Adds the long chunks to what `hyper` writes.
pub(super) struct LongChunkIo<'a, T> {
    pub(super) io: T,
    pub(super) chunks: &'a LongChunks,
}

impl<T: Read + Unpin> Read for LongChunkIo<'_, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl<T: Write + Unpin> Write for LongChunkIo<'_, T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.chunks.0.borrow_mut();
        while let Some(bytes) = state.unwritten.front_mut() {
            let written = ready!(Pin::new(&mut self.io).poll_write(context, bytes))?;
            bytes.advance(written);
            if bytes.is_empty() {
                state.unwritten.pop_front();
            }
        }
        state.body_waker.wake();
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
