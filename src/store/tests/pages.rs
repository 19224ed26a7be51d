//! A list in pages at an older revision has the right counts, and walks its keys a few times only.

use bytes::{Bytes, BytesMut};
use prost::Message;
use urd_proto::etcdserverpb::range_request::SortOrder;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::{Feed, delete, ok, put, range, txn_of};
use crate::store::command::Command;
use crate::store::{RangeScan, Step, View};

const KEYS: usize = 2000;
const PAGE: usize = 20;
/// A slice walks some 30 keys.
const BUDGET: usize = 1000;

fn feed() -> Feed {
    let mut feed = Feed::new();
    let puts = (0..KEYS).map(|number| Request::RequestPut(put(&format!("k{number:04}"), "")));
    ok(feed.apply(&Command::Txn(txn_of(puts.collect()))));
    feed
}

/// A client that lists the keys of revision 2.
struct List {
    request: RangeRequest,
    found: usize,
    slices: usize,
}

impl List {
    fn new(order: SortOrder) -> Self {
        let (limit, sort_order) = (PAGE as i64, order.into());
        let request = RangeRequest { revision: 2, limit, sort_order, ..range("k", "l") };
        Self { request, found: 0, slices: 0 }
    }

    fn read_page(&mut self, view: &View) {
        let mut scan = RangeScan::new(view.clone(), &self.request).expect("readable");
        let mut out = BytesMut::new();
        let tail = loop {
            self.slices += 1;
            if let Step::Done(tail) = scan.step(BUDGET, &mut out) {
                break tail;
            }
        };
        assert_eq!(tail.count as usize, KEYS - self.found);
        let kvs = RangeResponse::decode(out.freeze()).expect("own bytes").kvs;
        self.found += kvs.len();
        assert_eq!((kvs.len(), tail.more), (PAGE, self.found < KEYS));
        let last = &kvs[PAGE - 1].key;
        match self.request.sort_order() {
            SortOrder::Descend => self.request.range_end = last.clone(),
            _ => self.request.key = Bytes::from([last, &b"\0"[..]].concat()),
        }
    }
}

#[test]
fn lists_beside_a_writer_are_not_quadratic() {
    let mut feed = feed();
    let mut lists = [SortOrder::None, SortOrder::None, SortOrder::Descend].map(List::new);
    for page in 0..KEYS / PAGE + 10 {
        ok(feed.apply(&Command::Put(put(&format!("k{:04} is new", page * 17 % KEYS), ""))));
        ok(feed.apply(&Command::DeleteRange(delete(&format!("k{:04}", page * 13 % KEYS), ""))));
        let view = feed.view();
        // Each list begins some pages after the one before it.
        for list in lists.iter_mut().take(page / 4 + 1).filter(|list| list.found < KEYS) {
            list.read_page(&view);
        }
    }
    for list in lists {
        assert_eq!(list.found, KEYS);
        // A walk to the end with each page would take over 3,000.
        assert!(list.slices < 600, "{} slices", list.slices);
    }
    feed.finish();
}

#[test]
fn pages_may_go_to_members_in_turn() {
    let views = [(); 3].map(|()| {
        let mut feed = feed();
        ok(feed.apply(&Command::Put(put("k", "new"))));
        feed.view()
    });
    let mut list = List::new(SortOrder::None);
    for view in views.iter().cycle().take(KEYS / PAGE) {
        list.read_page(view);
    }
    assert!(list.slices < 800, "{} slices", list.slices);
}
