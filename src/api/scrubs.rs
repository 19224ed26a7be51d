//! The progress of scrubs on this member, and the damage found in its files.

use std::time::Duration;

use urd_base::mutex::Mutex;

#[derive(Clone, Debug, Default)]
pub struct ScrubState {
    /// Description of the first damage that this process has found in the member's files.
    pub damage: Option<String>,
    /// Whether the damage found in the member's files is in an index file, whose content is derived
    /// from other files.
    pub is_index_damaged: bool,
    /// Sequence number of the newest scrub that was requested. The fields `last_begun` and `ended`
    /// use the same numbers.
    last_requested: u64,
    last_begun: u64,
    pub ended: u64,
    /// Bytes that the last scrub has read.
    pub bytes: u64,
    /// Unix time, in seconds, of the last scrub without damage; 0 for none.
    pub scrubbed: u64,
    /// Unix time of the last repair; zero for none.
    pub repaired: Duration,
}

impl ScrubState {
    pub fn is_scrubbing(&self) -> bool {
        self.last_begun > self.ended
    }
}

/// The state of scrubs, which all shards share.
#[derive(Debug, Default)]
pub struct Scrubs(Mutex<ScrubState>);

impl Scrubs {
    pub fn get(&self) -> ScrubState {
        self.0.lock().clone()
    }

    pub fn update<T>(&self, change: impl FnOnce(&mut ScrubState) -> T) -> T {
        change(&mut self.0.lock())
    }

    /// Requests a scrub that begins after this call. Returns its sequence number, which
    /// `ScrubState::ended` reaches when it is over.
    pub fn request(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_requested = state.last_begun + 1;
        state.last_requested
    }

    /// Begins a scrub if one is due or requested, and returns its sequence number.
    pub fn begin(&self, is_due: bool) -> Option<u64> {
        let mut state = self.0.lock();
        let is_requested = state.last_requested > state.last_begun;
        if !is_due && !is_requested {
            return None;
        }
        state.last_begun += 1;
        Some(state.last_begun)
    }
}
