//! Loads a store that etcd 3.4 has written into Urd's, and writes it again.

use urd_store::Store;
use urd_store::v2::{EventAction, EventNode, V2Path, WriteAction};

use super::*;

/// Includes a value that Go escapes, a node that expires, a hidden node, and a user.
const STORE: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
"0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
 "version":{"Path":"/0/version","CreatedIndex":5,"ModifiedIndex":5,"ExpireTime":"0001-01-01T00:00:00Z","Value":"3.4.0","Children":null}}},
"1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
 "a":{"Path":"/1/a","CreatedIndex":6,"ModifiedIndex":6,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
  "_b":{"Path":"/1/a/_b","CreatedIndex":6,"ModifiedIndex":8,"ExpireTime":"2033-05-18T03:33:20.5Z","Value":"\u003c\u2028é\n","Children":null}}},
 "c":{"Path":"/1/c","CreatedIndex":7,"ModifiedIndex":7,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{}}}},
"2":{"Path":"/2","CreatedIndex":9,"ModifiedIndex":9,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
 "enabled":{"Path":"/2/enabled","CreatedIndex":9,"ModifiedIndex":9,"ExpireTime":"0001-01-01T00:00:00Z","Value":"true","Children":null}}}}},
"WatcherHub":{"EventHistory":{"Queue":{"Events":[
 {"action":"create","node":{"key":"/2/enabled","value":"true","modifiedIndex":9,"createdIndex":9}},null,
 {"action":"set","node":{"key":"/0/version","value":"3.4.0","modifiedIndex":7,"createdIndex":7}},
 {"action":"update","node":{"key":"/1/a/_b","value":"x","expiration":"2033-05-18T03:33:20.5Z","ttl":9,"modifiedIndex":8,"createdIndex":6},"prevNode":{"key":"/1/a/_b","value":"w","modifiedIndex":6,"createdIndex":6},"refresh":true}
 ],"Size":3,"Front":2,"Back":1,"Capacity":4},"StartIndex":7,"LastIndex":9}},
"CurrentIndex":9,"Stats":{"getsSuccess":1,"getsFail":1,"setsSuccess":5,"setsFail":0,"deleteSuccess":0,"deleteFail":2,"updateSuccess":1,"updateFail":0,"createSuccess":3,"createFail":0,"compareAndSwapSuccess":0,"compareAndSwapFail":0,"compareAndDeleteSuccess":0,"compareAndDeleteFail":0,"expireCount":4,"watchers":0},"CurrentVersion":2}"#;

const EXPIRATION: i64 = 2_000_000_000_500_000_000;

fn load(json: &[u8]) -> (Store, Vec<EventNode>) {
    let mut store = Store::new();
    let V2Contents { index, events, counts, root } = V2Contents::read(json).unwrap();
    assert!(store.v2_importer().begin(index - events.len() as u64, counts).unwrap());
    for event in events {
        let (event, refresh) = event.map_or((None, false), |(event, it)| (Some(event), it));
        store.v2_importer().add_event(event, refresh).unwrap();
    }
    let mut cluster = Vec::new();
    root.read::<super::MalformedV2>("/", &mut |node| {
        match NodeSpace::of(&node.key) {
            Some(NodeSpace::Store(path)) if path.is_root() => {}
            Some(NodeSpace::Store(path)) => {
                assert!(
                    store
                        .v2_importer()
                        .put_node(&EventNode { key: path.to_string(), ..node })
                        .unwrap(),
                    "{path}"
                );
            }
            _ => cluster.push(node),
        }
        Ok(())
    })
    .unwrap();
    store.publish();
    assert_eq!(store.check(), []);
    (store, cluster)
}

#[test]
fn a_store_of_etcd_is_loaded() {
    let (store, cluster) = load(STORE.as_bytes());
    let view = store.view();
    assert_eq!((view.v2_index(), view.v2_first_event(), view.v2_auth_enabled()), (9, 7, true));
    let counts = view.v2_statistics();
    assert_eq!((counts.sets.success, counts.deletes.fail, counts.expired), (5, 2, 4));
    let hidden = view.v2_get(&V2Path::new("/a/_b"), false, EXPIRATION - 1).unwrap().unwrap().node;
    assert_eq!(hidden.value.as_deref(), Some("<\u{2028}é\n".as_bytes()));
    assert_eq!((hidden.created_index, hidden.modified_index, hidden.ttl), (6, 8, 1));
    assert_eq!(view.v2_first_expiration().unwrap(), Some(EXPIRATION));
    assert!(view.v2_get(&V2Path::new("/c"), false, 0).unwrap().unwrap().node.dir);
    let keys: Vec<&str> = cluster.iter().map(|node| node.key.as_str()).collect();
    assert_eq!(keys, ["/0/version", "/0"]);
    let mut events = Vec::new();
    let next = view
        .v2_for_each_event(7, 10, |seen| {
            events.push((seen.index(), seen.is_refresh(), seen.event().action));
            true
        })
        .unwrap();
    let expected = [
        (7, true, EventAction::Set),
        (8, true, EventAction::Update),
        (9, false, EventAction::Create),
    ];
    assert_eq!((next, events), (Ok(10), expected.to_vec()));
}

#[test]
fn a_written_store_is_read_back() {
    let (store, mut cluster) = load(STORE.as_bytes());
    cluster.retain(|node| node.key != CLUSTER);
    let json = write::store(&store.view(), &cluster, true).unwrap();
    let (again, _) = load(&json);
    assert_eq!(store.view().v2_hash().unwrap(), again.view().v2_hash().unwrap());
    let text = str::from_utf8(&json).unwrap();
    assert!(
        text.contains(
            r#""Size":3,"Front":0,"Back":3,"Capacity":1000},"StartIndex":7,"LastIndex":9"#
        )
    );
    // Go accepts fields in any order. The names in a directory are sorted as in the tree.
    assert!(text.starts_with(r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"0":{"Path":"/0","#));

    let empty = write::store(&Store::new().view(), &[], true).unwrap();
    let value: serde_json::Value = serde_json::from_slice(&empty).unwrap();
    let history = &value["WatcherHub"]["EventHistory"];
    assert_eq!((&history["StartIndex"], &history["LastIndex"]), (&4.into(), &3.into()));
    assert_eq!(history["Queue"]["Events"].as_array().map(Vec::len), Some(1000));
}

#[test]
fn a_store_without_keys_has_none_in_its_events() {
    let (store, _) = load(STORE.as_bytes());
    let json = write::store(&store.view(), &[], false).unwrap();
    assert!(!str::from_utf8(&json).unwrap().contains("/2/enabled"));
    let contents = V2Contents::read(&json).unwrap();
    assert_eq!((contents.index, contents.events.len()), (9, 0));
}

#[test]
fn events_without_an_order_are_omitted() {
    let other = STORE.replace(r#""modifiedIndex":9"#, r#""modifiedIndex":10"#);
    let contents = V2Contents::read(other.as_bytes()).unwrap();
    assert_eq!((contents.index, contents.events.len()), (9, 0));
}

#[test]
fn invalid_stores_are_refused() {
    for (from, to) in [
        (r#""CurrentIndex":9"#, r#""CurrentIndex":-1"#),
        (r#""CurrentIndex":9"#, r#""CurrentIndex":18446744073709551615"#),
        (r#""Path":"/1/a""#, r#""Path":"/1/b""#),
        (r#""ExpireTime":"2033-05-18T03:33:20.5Z""#, r#""ExpireTime":"soon""#),
        (r#""Children":{}"#, r#""Children":[]"#),
        (r#""CurrentVersion":2}"#, ""),
    ] {
        let json = STORE.replace(from, to);
        assert_ne!(json, STORE);
        let contents = V2Contents::read(json.as_bytes());
        let read = contents
            .and_then(|contents| contents.root.read::<super::MalformedV2>("/", &mut |_| Ok(())));
        assert!(read.is_err(), "{to}");
    }
    let mut store = Store::new();
    let node = |key: &str, modified_index| EventNode {
        key: key.into(),
        modified_index,
        ..EventNode::default()
    };
    for (key, index) in [("/", 1), ("", 1), ("a", 1), ("/a/", 1), ("/a", 4), ("2/", 1)] {
        assert!(!store.v2_importer().put_node(&node(key, index)).unwrap(), "{key}");
    }
    assert!(
        store.v2_importer().put_node(&node("/a", 3)).unwrap()
            && !store.v2_importer().put_node(&node("/a", 3)).unwrap()
    );
    assert!(!Store::new().v2_importer().begin(u64::MAX, Counts::default()).unwrap());
}

#[test]
fn requests_are_distinguished_as_in_etcd() {
    use request::{EtcdV2Request, V2Effect};
    let put = |path: &str| EtcdV2Request {
        method: "PUT".into(),
        path: path.into(),
        ..EtcdV2Request::default()
    };
    let action = |request: EtcdV2Request| match request.change(5, 7) {
        V2Effect::Store(request) => (request.action(), request.path, request.auth),
        other => panic!("{other:?}"),
    };
    assert_eq!(action(put("/1/a")), (WriteAction::Set, "/a".into(), false));
    assert_eq!(action(put("/2/users/a")), (WriteAction::Set, "/users/a".into(), true));
    let exists = |exists| EtcdV2Request { prev_exist: Some(exists), ..put("/1/a") };
    assert_eq!(action(exists(true)).0, WriteAction::Update);
    assert_eq!(action(exists(false)).0, WriteAction::Create);
    assert_eq!(
        action(EtcdV2Request { prev_index: 1, ..exists(true) }).0,
        WriteAction::CompareAndSwap
    );
    assert_eq!(
        action(EtcdV2Request { prev_value: "a".into(), ..put("/1/a") }).0,
        WriteAction::CompareAndSwap
    );
    let delete = EtcdV2Request { method: "DELETE".into(), ..put("/1/a") };
    assert_eq!(action(delete.clone()).0, WriteAction::Delete);
    assert_eq!(action(EtcdV2Request { prev_index: 1, ..delete }).0, WriteAction::CompareAndDelete);
    let post = EtcdV2Request { method: "POST".into(), ..put("/1") };
    assert_eq!(action(post), (WriteAction::CreateInOrder, "/".into(), false));
    let sync = EtcdV2Request { method: "SYNC".into(), time: 3, ..EtcdV2Request::default() };
    assert_eq!(sync.change(5, 7), V2Effect::Expire(3));
    assert_eq!(put("/0/version").change(5, 7), V2Effect::ClusterVersion);
    let attributes = V2Effect::Attributes { member: 10, json: bytes::Bytes::new() };
    assert_eq!(put("/0/members/a/attributes").change(5, 7), attributes);
    assert_eq!(put("/3").change(5, 7), V2Effect::None);
}
