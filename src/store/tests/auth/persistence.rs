//! Users and roles in checkpoints, in snapshots for other members, and in damaged files.

use futures_lite::future::block_on;
use urd_engine::Engine;
use urd_wal::disk::memory::MemoryDisk;

use super::*;
use crate::Store;
use crate::tests::{put, receive};

#[test]
fn a_checkpoint_keeps_users_and_roles() {
    let disk = MemoryDisk::new(512);
    let mut feed = Feed::new();
    ok(feed.apply(&Command::Put(put("a", "1"))));
    let store = feed.reopen(&disk);
    assert_eq!(store.auth().revision(), 1);

    feed.manage(&[add_role("r")]);
    let store = feed.reopen(&disk);
    assert_eq!(store.auth(), feed.store.auth());

    feed.manage(&[delete_role("r"), add_user("root"), grant_role("root", "root"), enable()]);
    let mut store = feed.reopen(&disk);
    assert_eq!(store.auth(), feed.store.auth());
    assert!(store.publish().auth().is_enabled());
    assert_eq!(store.check(), []);
}

#[test]
fn another_member_gets_users_with_a_snapshot() {
    let mut feed = guarded();
    let store = receive(feed.view().export());
    assert_eq!(store.auth(), feed.store.auth());
}

/// Many users and long records take many pages.
#[test]
fn damage_in_pages_of_users_is_found_at_the_start() {
    let disk = MemoryDisk::new(512);
    let mut feed = Feed::new();
    let long = "r".repeat(6000);
    let mut commands = vec![add_role(&long)];
    commands.extend((0..100).map(|number| add_user(&format!("{number:0200}"))));
    commands.push(grant_role(&format!("{:0200}", 50), &long));
    feed.manage(&commands);
    let store = feed.reopen(&disk);
    assert_eq!(store.auth(), feed.store.auth());

    let name = disk.names().into_iter().find(|name| name.ends_with(".tables")).unwrap();
    let pages = disk.bytes(&name).len() / 4096;
    assert!(pages > 4, "{pages} pages");
    for page in 0..pages {
        let damaged = disk.copy();
        damaged.corrupt(&name, page * 4096 + 100, 1);
        let opened = block_on(urd_engine::open(&damaged));
        assert!(!opened.is_ok_and(|engine| Store::open(engine).is_ok()), "page {page}");
    }
}

#[test]
fn the_check_finds_faults_among_users() {
    let faults = |change: &dyn Fn(&mut Engine)| {
        let mut feed = guarded();
        change(&mut feed.store.engine);
        match Store::open(std::mem::take(&mut feed.store.engine)) {
            Ok(mut store) => {
                store.publish();
                store.check().len()
            }
            Err(_) => usize::MAX,
        }
    };
    assert_eq!(faults(&|_| {}), 0);
    let role = [&[0x0a], &b"reader"[..]].concat();
    let root = [&[0x09], &b"root"[..]].concat();
    assert_eq!(faults(&|engine| _ = engine.remove(&role).unwrap()), 1);
    assert_eq!(faults(&|engine| _ = engine.remove(&root).unwrap()), 1);
    assert_eq!(faults(&|engine| engine.insert(&role, b"\x0a\x01a").unwrap()), usize::MAX);
    assert_eq!(faults(&|engine| engine.insert(&[0x08], b"").unwrap()), usize::MAX);
}

/// The records are etcd's own messages, so that other tools can read them.
#[test]
fn records_are_etcds_messages() {
    let mut feed = guarded();
    let view = feed.view();
    let get = |table: u8, name: &[u8]| {
        view.snapshot().get(&[&[table], name].concat()).unwrap().map(|value| value.to_vec())
    };
    let ann = b"\x0a\x03ann\x12\x04hash\x1a\x06reader\x1a\x06writer\x22\x00".to_vec();
    assert_eq!(get(0x09, b"ann"), Some(ann));
    assert_eq!(get(0x0a, b"reader"), Some(b"\x0a\x06reader\x12\x06\x12\x01a\x1a\x01m".to_vec()));
    assert_eq!(get(0x08, b""), Some(vec![1, 0, 0, 0, 0, 0, 0, 0, 11]));
}
