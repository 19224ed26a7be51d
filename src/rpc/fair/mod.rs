//! Fair shares of a member's time for its clients.
//!
//! Large reads are worked off in slices. A slice runs only when everything else that is ready has
//! run: puts, small reads, lease renewals and messages of other members. So a small request waits
//! for one slice at most, however many large reads there are.
//!
//! - [`Rounds`] is the queue: users take turns, then the connections of a user, then the calls of a
//!   connection.
//! - [`Turns`] lets a task wait for its turn. The shard's executor grants them (`shard/slices`).

mod rounds;
mod turns;

pub use self::rounds::{Rounds, Share};
pub use self::turns::{Credit, Turns};
