//! A batch copies each page once. Pages are reused when no snapshot sees them, and not before.

use super::{Model, assert_same_records, counted, finish};
use crate::ids::PageId;
use crate::tree::cell::{CellKey, CellValue, LeafCell};
use crate::tree::page::{Kind, Node};
use crate::tree::{Cursor, Read, Tree};

fn filled(records: u32) -> Tree {
    let mut tree = Tree::new();
    for n in 0..records {
        tree.insert(&n.to_be_bytes(), &[0; 200], counted(true));
    }
    tree.publish();
    tree
}

#[test]
fn a_batch_copies_each_page_once() {
    let mut tree = filled(10_000);
    let before = tree.statistics();
    for _ in 0..5 {
        for n in 0..10 {
            tree.insert(&(n as u32).to_be_bytes(), &[1; 200], counted(true));
        }
    }
    let copied = tree.statistics().bytes_in_use - before.bytes_in_use;
    assert_eq!(copied, before.depth as u64 * 4096);
    tree.publish();
    assert_eq!(tree.statistics().bytes_in_use, before.bytes_in_use);
    finish(tree);
}

#[test]
fn an_unchanged_tree_publishes_the_same_pages() {
    let mut tree = filled(1000);
    let before = tree.statistics();
    let (a, b) = (tree.publish(), tree.publish());
    assert!(a.version() < b.version());
    assert_eq!(tree.statistics(), before);
    finish(tree);
}

#[test]
fn pages_made_and_dropped_in_one_batch_are_free_at_once() {
    let mut tree = filled(10);
    let before = tree.statistics();
    for n in 0..100_u32 {
        tree.insert(&[b"long", &n.to_be_bytes()[..]].concat(), &[0; 10_000], counted(true));
    }
    for n in 0..100_u32 {
        assert!(tree.remove(&[b"long", &n.to_be_bytes()[..]].concat()));
    }
    tree.publish();
    assert_eq!(tree.statistics().bytes_in_use, before.bytes_in_use);
    finish(tree);
}

/// Publishes until no page waits, at most so many times. Each publication frees a bounded number of pages.
fn let_go(tree: &mut Tree, publications_max: usize) {
    for _ in 0..publications_max {
        tree.publish();
        if tree.statistics().pages_waiting == 0 {
            return;
        }
    }
    panic!("pages wait after {publications_max} publications: {:?}", tree.statistics());
}

/// The list of such a snapshot has several parts. Those that an older snapshot sees, too, go on waiting.
#[test]
fn many_pages_of_a_dropped_snapshot_are_passed_on_in_steps() {
    const RECORDS: u32 = 24_000;
    let write = |tree: &mut Tree, records: u32, value: u8| {
        for n in 0..records {
            // Two of them fill a leaf.
            tree.insert(&n.to_be_bytes(), &[value; 2000], counted(true));
            if n % 1000 == 0 {
                tree.publish();
            }
        }
        tree.publish()
    };
    let mut tree = Tree::new();
    let oldest = write(&mut tree, RECORDS, 0);
    let middle = write(&mut tree, RECORDS / 2, 1);
    drop(write(&mut tree, RECORDS, 2));
    while !tree.free_pages(0) {}
    let before = tree.statistics().pages_waiting;
    assert!(before > u64::from(RECORDS) * 3 / 4, "{before} pages");

    drop(middle);
    assert!(!tree.free_pages(0), "one step does not move all");
    while !tree.free_pages(0) {}
    assert_eq!(tree.statistics().pages_waiting, oldest.sizes().pages);
    assert_eq!(tree.check(), Ok(()));
    drop(oldest);
    let_go(&mut tree, 200);
    finish(tree);
}

/// Pages that are written and replaced while a snapshot is held do not wait for it.
#[test]
fn a_held_snapshot_keeps_its_own_pages_only() {
    let mut tree = filled(2000);
    let held = tree.snapshot();
    let size = tree.statistics().pages;
    for round in 1..30_u8 {
        for n in 0..2000_u32 {
            tree.insert(&n.to_be_bytes(), &[round; 200], counted(true));
            if n % 100 == 0 {
                tree.publish();
            }
        }
    }
    tree.publish();
    let statistics = tree.statistics();
    assert!(statistics.pages < size * 3, "{statistics:?}, {size} pages at first");
    assert_eq!(held.get(&5_u32.to_be_bytes()), Some(&[0; 200][..]));
    tree.check().unwrap();
    drop(held);
    let_go(&mut tree, 4);
    finish(tree);
}

/// Dropping snapshots in any order frees the pages that no other one sees. The check covers all held snapshots.
#[test]
fn snapshots_dropped_in_any_order() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut tree = filled(500);
        let mut held = Vec::new();
        for round in 0..60_u8 {
            for _ in 0..rng.usize(0..20) {
                tree.insert(&rng.u32(0..500).to_be_bytes(), &[round; 200], counted(true));
            }
            held.push((tree.publish(), round));
            while held.len() > 8 || !held.is_empty() && rng.bool() {
                held.swap_remove(rng.usize(0..held.len()));
            }
            tree.check().unwrap();
        }
        held.clear();
        let_go(&mut tree, 4);
        finish(tree);
    }
}

/// More snapshots than one publication handles.
#[test]
fn pages_of_many_snapshots_are_freed_in_several_publications() {
    let mut tree = filled(500);
    let mut held = Vec::new();
    for n in 0..1000_u32 {
        tree.insert(&(n % 500).to_be_bytes(), &[1; 200], counted(true));
        held.push(tree.publish());
    }
    tree.check().unwrap();
    held.clear();
    let_go(&mut tree, 100);
    finish(tree);
}

#[test]
fn packing_fills_leaves() {
    let mut rng = fastrand::Rng::with_seed(5);
    let (mut tree, mut model) = (Tree::new(), Model::new());
    for _ in 0..6000 {
        let key = rng.u64(..).to_be_bytes().to_vec();
        let value = vec![7; rng.usize(..200)];
        tree.insert(&key, &value, counted(rng.bool()));
        model.insert(key.clone(), (value, tree.cursor_at(&key).counted()));
    }
    tree.publish();
    let before = tree.statistics().bytes_in_use;
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        next = tree.pack(&from, 20);
        tree.publish();
    }
    tree.check().unwrap();
    assert_same_records(&tree, &model);
    let after = tree.statistics().bytes_in_use;
    assert!(after * 100 < before * 82, "{after} of {before} bytes");
    finish(tree);
}

/// The same calls make the same pages, with the same ids and bytes.
#[test]
fn deterministic() {
    let build = || {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut tree = Tree::new();
        for _ in 0..5000 {
            let key = rng.u16(0..1000).to_be_bytes();
            if rng.u32(0..3) == 0 {
                tree.remove(&key);
            } else {
                tree.insert(&key, &vec![1; rng.usize(0..6000)], counted(rng.bool()));
            }
            if rng.u32(0..20) == 0 {
                tree.publish();
            }
        }
        tree.publish();
        tree
    };
    let (a, b) = (build(), build());
    assert_eq!(a.root, b.root);
    assert_eq!(a.statistics(), b.statistics());
    for id in 2..a.statistics().pages {
        let id = crate::ids::PageId(id);
        assert_eq!(a.pages.pages_at(id), b.pages.pages_at(id));
        let (a_node, a_run) = a.pages.directory().occupants(id);
        let (b_node, b_run) = b.pages.directory().occupants(id);
        assert!(a_node.map(|n| n.body()) == b_node.map(|n| n.body()));
        assert!(a_run.map(|r| r.bytes()) == b_run.map(|r| r.bytes()));
    }
    finish(a);
}

/// A copy uses the memory of another page, and leaves its gap as it is.
#[test]
fn a_written_copy_has_no_bytes_of_the_page_that_it_replaces() {
    let leaf = |value: &[u8]| {
        let (key, value) = (CellKey::Inline(b"key"), CellValue::Inline(value));
        let mut leaf = Node::new(Kind::Leaf, 1);
        leaf.insert_record(0, &LeafCell { counted: true, key, value });
        leaf
    };
    let written = |node: &Node| {
        let mut bytes = Vec::new();
        node.write(PageId(2), &mut bytes);
        bytes
    };
    let (original, mut copy) = (leaf(b"short"), leaf(&[b'x'; 1500]));
    copy.copy_from(&original);
    assert!(copy.body() != original.body());
    assert_eq!(written(&copy), written(&original));
}

/// Otherwise spare pages would add to the most memory that the tree has needed.
#[test]
fn new_pages_take_the_memory_of_spare_ones() {
    let mut tree = filled(4000);
    (0..2000_u32).for_each(|n| assert!(tree.remove(&n.to_be_bytes())));
    let_go(&mut tree, 10);
    let memory = |tree: &Tree| tree.pages.in_heap() + tree.pages.spares();
    let before = memory(&tree);
    (4000..5000_u32).for_each(|n| tree.insert(&n.to_be_bytes(), &[0; 200], counted(true)));
    assert_eq!(memory(&tree), before);
    finish(tree);
}
