//! The memory of a member.
//!
//! [`MemoryPlan`] divides the limit. One of its parts is the [`Pool`], which pays for whatever
//! clients cause. Each connection has an [`Account`], and code that keeps memory for it holds a
//! [`Grant`] until that memory is freed.
//!
//! One rule shares the pool: an account may grow only if it leaves free four times what it then
//! holds, or a quarter of the room for that [`Kind`] of memory. So a crowd of greedy or slow clients
//! never blocks one that needs less. Those that wait are served from the smallest up, and the
//! [`reaper`] ends stalled clients for them.
//!
//! # What it may know
//!
//! `urd_base`. It has no I/O and reads no clock.
//!
//! # What always holds
//!
//! - The grants never exceed the pool.
//! - Calls that stay within their connection's floor touch nothing that other connections use.
//! - A call waits for memory only before it keeps any, or while it holds its request. Requests have
//!   limited room, so what such a call waits for is freed without it. A transaction that sorts also keeps
//!   its operations, and is refused if too many others do.

mod account;
mod grant;
mod holdings;
mod kind;
mod plan;
mod pool;
pub mod reaper;
mod waiters;

pub use self::account::{Account, Offer};
pub use self::grant::{Grant, TooLarge};
pub use self::kind::{Amounts, Kind};
pub use self::plan::MemoryPlan;
pub use self::pool::{NoRetry, Pool};

#[cfg(test)]
mod tests;
