//! The uses of the pool.

use std::ops::{Index, IndexMut};

/// What memory is used for. Each kind has limited [room](crate::Pool::room), so that none can take
/// what the others need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The state of connections, and of their short calls.
    Connections,
    /// Watchers, and calls that may stay open for ever. A client that cannot get it is refused.
    Lasting,
    /// Requests, from before they arrive until their response begins.
    Requests,
    /// Bytes on their way to or from a client, and copies that only save time. Whoever gets less
    /// goes on in smaller steps.
    Buffers,
    /// What a call needs to run: a decoded transaction, a sort, or an old view of the store.
    Work,
}

impl Kind {
    pub const ALL: [Self; 5] =
        [Self::Connections, Self::Lasting, Self::Requests, Self::Buffers, Self::Work];
}

/// A value for each [`Kind`], by default a number of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts<T = usize>([T; Kind::ALL.len()]);

impl<T> Amounts<T> {
    pub fn from_fn(amount: impl FnMut(Kind) -> T) -> Self {
        Self(Kind::ALL.map(amount))
    }
}

impl Amounts {
    pub fn total(&self) -> usize {
        self.0.iter().sum()
    }
}

impl<T> Index<Kind> for Amounts<T> {
    type Output = T;

    #[inline]
    fn index(&self, kind: Kind) -> &T {
        &self.0[kind as usize]
    }
}

impl<T> IndexMut<Kind> for Amounts<T> {
    #[inline]
    fn index_mut(&mut self, kind: Kind) -> &mut T {
        &mut self.0[kind as usize]
    }
}
