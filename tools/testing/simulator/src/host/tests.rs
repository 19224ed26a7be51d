//! Requests to a shard whose records of v2's users are damaged. A server restarts at such damage,
//! so the shard runs without one.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_lite::future::block_on;
use http::{Request, StatusCode, header};
use urd_api::shard::Publication;
use urd_api::v3::watch::WatchHub;
use urd_base::ids::{MemberId, Term};
use urd_member::published::Published;
use urd_rpc::Scope;
use urd_store::Store;
use urd_store::command::{Batch, BatchBuilder};
use urd_store::v2::{AUTH_ENABLED, AUTH_IS_ENABLED, V2Request, WriteAction};
use urd_wal::disk::memory::MemoryDisk;

use super::{HostedShard, LIMITS, ShardParts};

/// The files of a store with v2's authentication, whose users fill many pages. No user has a valid
/// password.
fn disk_with_users() -> MemoryDisk {
    let record = |path: &str, value: &str| V2Request {
        action: WriteAction::Set.into(),
        path: path.to_owned(),
        value: value.to_owned().into(),
        auth: true,
        history: LIMITS.v2_history,
        ..V2Request::default()
    };
    let mut batch = BatchBuilder::default();
    batch.append_v2(&record(AUTH_ENABLED, AUTH_IS_ENABLED));
    for number in 1000..2000 {
        let user = format!(r#"{{"user":"{number}","password":"no hash","roles":["root"]}}"#);
        batch.append_v2(&record(&format!("/users/{number}"), &user));
    }
    // A store with smaller tables would find the damage when it is opened.
    for number in 0..33 {
        batch.append_v2(&record(&format!("/roles/{number}"), &"x".repeat(1 << 20)));
    }
    let mut store = Store::new();
    store.apply(store.applied().next(), Term(1), &Batch::decode(batch.finish()).unwrap()).unwrap();
    store.publish();
    let disk = MemoryDisk::new(512);
    block_on(store.write_checkpoint(&disk)).unwrap();
    disk
}

/// Tries to change the log level with a wrong password. Returns the status, and whether the shard
/// has reported damage.
fn change_log_level(store: &Store) -> (StatusCode, bool) {
    let has_met_damage = Rc::new(Cell::new(false));
    let report = Rc::clone(&has_met_damage);
    let shard = HostedShard::start(ShardParts {
        member: MemberId(1),
        limits: LIMITS,
        hub: WatchHub::new(1 << 14),
        account: Default::default(),
        slow_readers: Default::default(),
        publication: Arc::new(Publication::new(Published::of_store(store))),
        now: Instant::now(),
        request_timeout: LIMITS.request_timeout(),
        tick: Duration::MAX,
        scrubs: Arc::default(),
        migration: Arc::default(),
        seed: 1,
        defragmentations: None,
        on_damage: Box::new(move |_| report.set(true)),
    });
    let request = Request::put("/config/local/log")
        .header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode("1500:wrong")))
        .body(Bytes::from_static(br#"{"Level":"DEBUG"}"#))
        .unwrap();
    let response = block_on(urd_api::http::serve(&shard, Scope::Clients, &Rc::default(), request));
    (response.status(), has_met_damage.get())
}

#[test]
fn a_change_of_the_log_level_gets_503_if_its_user_is_unreadable() {
    let sound = disk_with_users();
    let mut failed_reads = 0;
    for name in sound.names() {
        for offset in memchr::memmem::find_iter(&sound.bytes(&name), br#""user":"1500""#) {
            let disk = sound.copy();
            disk.corrupt(&name, offset, 4);
            let Ok(engine) = block_on(urd_engine::open(&disk)) else { continue };
            let Ok(store) = Store::open(engine) else { continue };
            let (status, has_met_damage) = change_log_level(&store);
            assert_eq!(status, if has_met_damage { 503 } else { 401 }, "{name} at {offset}");
            failed_reads += usize::from(has_met_damage);
        }
    }
    assert!(failed_reads > 0, "no flipped bit has hit the user's record");
}
