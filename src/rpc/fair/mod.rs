//! Fair shares of a member's time and memory for its clients.
//!
//! Large reads are worked off in slices. A slice runs only when everything else that is ready has
//! run: puts, small reads, lease renewals and messages of other members. So a small request waits
//! for one slice at most, however many large reads there are.
//!
//! - [`Rounds`] is the queue: users take turns, then the connections of a user, then the calls of a
//!   connection.
//! - [`Turns`] lets a task wait for its turn. The shard's executor grants them (`shard/slices`).
//! - [`MemoryBudget`] is the budget for requests and responses.
//! - An [`Upload`] is a large request's turn to arrive.

mod memory;
mod reservations;
mod rounds;
mod shares;
mod turns;
mod upload;
mod watchers;

pub use self::memory::{
    CHARGED_BYTES_MIN, Decoded, DecodedPool, HeldMemory, MemoryBudget, MemoryPressure,
    charge_until_dropped,
};
pub use self::reservations::SMALL_UPLOAD_BYTES_MAX;
pub use self::rounds::{Rounds, Share};
pub use self::turns::{Credit, Turns};
pub use self::upload::{Arrival, Stalled, Upload};
pub use self::watchers::WatcherMemory;
