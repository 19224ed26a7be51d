//! A connection in memory, for tasks of one thread.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures_lite::io::{AsyncRead, AsyncWrite};

/// Unread bytes in one direction. Above it, writes wait.
const CAPACITY: usize = 20_000;

#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    is_closed: bool,
    /// System calls that a socket would have needed.
    writes: usize,
    waiting: Vec<Waker>,
}

impl Direction {
    fn wake(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }
}

pub struct End {
    incoming: Rc<RefCell<Direction>>,
    outgoing: Rc<RefCell<Direction>>,
}

pub fn pipe() -> (End, End) {
    let one = Rc::default();
    let other = Rc::default();
    let first = End { incoming: Rc::clone(&one), outgoing: Rc::clone(&other) };
    (first, End { incoming: other, outgoing: one })
}

impl End {
    pub fn writes(&self) -> usize {
        self.outgoing.borrow().writes
    }
}

impl Drop for End {
    fn drop(&mut self) {
        for direction in [&self.incoming, &self.outgoing] {
            let mut direction = direction.borrow_mut();
            direction.is_closed = true;
            direction.wake();
        }
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.incoming.borrow_mut();
        if incoming.bytes.is_empty() && !incoming.is_closed {
            incoming.waiting.push(context.waker().clone());
            return Poll::Pending;
        }
        let length = buffer.len().min(incoming.bytes.len());
        for (slot, byte) in buffer.iter_mut().zip(incoming.bytes.drain(..length)) {
            *slot = byte;
        }
        incoming.wake();
        Poll::Ready(Ok(length))
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut outgoing = self.outgoing.borrow_mut();
        if outgoing.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let length = bytes.len().min(CAPACITY - outgoing.bytes.len());
        if length == 0 {
            outgoing.waiting.push(context.waker().clone());
            return Poll::Pending;
        }
        outgoing.bytes.extend(&bytes[..length]);
        outgoing.writes += 1;
        outgoing.wake();
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outgoing = self.outgoing.borrow_mut();
        outgoing.is_closed = true;
        outgoing.wake();
        Poll::Ready(Ok(()))
    }
}
