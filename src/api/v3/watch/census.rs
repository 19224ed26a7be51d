//! Counts a shard's watchers for [`busiest`](crate::busiest), in bounded time.

use super::hub::WatchHub;
use crate::busiest::WatcherCensus;

/// Beyond these numbers, each counted stream or watcher stands for several.
const COUNTED_STREAMS: usize = 512;
const COUNTED_WATCHERS: usize = 2048;

impl WatchHub {
    pub(crate) fn take_census(&mut self, census: &mut WatcherCensus<'_>) {
        // An odd stride is less likely to fall in step with the clients.
        let stride = self.streams.len().div_ceil(COUNTED_STREAMS) | 1;
        let total_bytes: usize = self.streams.iter().map(|(_, it)| it.sent_bytes).sum();
        for (position, (_, stream)) in self.streams.iter_mut().enumerate() {
            let sent_bytes = std::mem::take(&mut stream.sent_bytes);
            let watchers = stream.watchers.len();
            let is_large = watchers > self.watcher_count / COUNTED_STREAMS
                || sent_bytes > total_bytes / COUNTED_STREAMS;
            let factor = match position % stride {
                _ if is_large => 1,
                0 => stride,
                _ => continue,
            };
            let represented = factor * watchers;
            let user = stream.last_owner.as_ref().map(|owner| &*owner.user);
            census.add_stream(
                user,
                stream.client,
                represented as f64,
                (factor * sent_bytes) as f64,
            );
            let counted =
                (represented * COUNTED_WATCHERS).div_ceil(self.watcher_count.max(1)).min(watchers);
            // The newest watchers are the ones that a leak adds.
            for watcher in stream.watchers.values().rev().take(counted) {
                if let Some(group) = self.groups.get(watcher.group) {
                    census.add_key(&group.selection.range.key, represented as f64 / counted as f64);
                }
            }
        }
    }
}
