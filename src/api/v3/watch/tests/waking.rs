//! Which shards a change wakes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use urd_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest};
use urd_store::command::Command;

use super::{WatchHub, World};
use crate::shard::{WatcherNotifier, WatcherProgress};

#[test]
fn a_put_wakes_the_shards_that_want_it_and_the_others_only_now_and_then() {
    let mut world = World::new();
    let shards: Vec<WatcherProgress> = (0..64).map(|_| WatcherProgress::default()).collect();
    for (number, shard) in shards.iter().enumerate() {
        let mut hub = WatchHub::new(2000);
        hub.share_interest_in(Arc::clone(&shard.interest));
        let (key, range_end) = (format!("/{number}/").into(), format!("/{number}0").into());
        let request = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let stream = hub.open();
        hub.create(stream, &request, &world.store.view(), Ok(None));
        shard.has_watchers.store(true, SeqCst);
    }
    let mut notifier = WatcherNotifier::default();
    let mut woken = |world: &World| {
        let mut numbers = Vec::new();
        notifier.notify(&world.store.view(), shards.iter(), |number| numbers.push(number));
        numbers.iter().for_each(|number| shards[*number].is_notified.store(false, SeqCst));
        numbers
    };
    let mut wake_ups = 0;
    for number in 0..1000 {
        world.put(&format!("/{}/key", number % 64), "value");
        let numbers = woken(&world);
        assert!(numbers.contains(&(number % 64)));
        wake_ups += numbers.len();
    }
    assert!((1064..1400).contains(&wake_ups), "{wake_ups}");

    world.put("/other", "value");
    assert_eq!(woken(&world), [0; 0]);
    let revision = world.store.revision().0;
    world.apply(&[Command::Compaction(CompactionRequest { revision, physical: false })]);
    assert_eq!(woken(&world).len(), 64, "the compaction waits for them");
    assert_eq!(woken(&world), [0; 0]);
}
