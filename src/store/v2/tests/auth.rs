//! The nodes of auth are in the same tree, but clients do not see them.

use super::*;
use crate::v2::{AUTH_ENABLED, AUTH_IS_ENABLED, V2ErrorCode};

fn auth(request: V2Request) -> V2Request {
    V2Request { auth: true, ..request }
}

#[test]
fn clients_do_not_see_them() {
    let mut feed = Feed::new();
    feed.apply(set("/users/a", "client's")).unwrap();
    feed.apply(auth(set("/users/a", "auth's"))).unwrap();
    feed.apply(auth(delete("/none"))).unwrap_err();
    let since = feed.view().v2_index() + 1;
    feed.apply(auth(set("/users/b", "auth's"))).unwrap();
    let view = feed.view();
    for hidden in [false, true] {
        let everything = Interest { hidden, ..all_below("/") };
        assert_eq!(first_event(&view, &everything, since), Ok(None));
    }
    let listed = view.v2_get(&V2Path::root(), true, START).unwrap().unwrap().node;
    assert_eq!(listed.nodes.len(), 1, "{listed:?}");
    for path in ["2/users/b", "/2/users/b", "/users/b", "/../2/users/b"] {
        let found = view.v2_get(&V2Path::new(path), false, START).unwrap();
        assert_eq!(found.unwrap_err().code, V2ErrorCode::KeyNotFound, "{path}");
    }
    let value = |path| view.v2_get(&path, false, START).unwrap().unwrap().node.value.unwrap();
    assert_eq!(value(V2Path::new("/users/a")), "client's");
    assert_eq!(value(V2Path::auth("/users/a")), "auth's");
    let users = view.v2_get(&V2Path::auth("/users"), false, START).unwrap().unwrap().node.nodes;
    assert_eq!(users.iter().map(|node| &node.key).collect::<Vec<_>>(), ["2/users/a", "2/users/b"]);

    let root = feed.apply(auth(delete("/"))).unwrap_err();
    assert_eq!(root.code, V2ErrorCode::RootReadOnly);
    feed.apply(delete("/users")).unwrap();
    assert!(feed.view().v2_get(&V2Path::auth("/users/a"), false, START).unwrap().is_ok());
    feed.apply(auth(delete("/users"))).unwrap();
    feed.finish();
}

#[test]
fn the_view_shows_whether_auth_is_enabled() {
    let mut feed = Feed::new();
    assert!(!feed.view().v2_auth_enabled());
    feed.apply(set(AUTH_ENABLED, AUTH_IS_ENABLED)).unwrap();
    assert!(!feed.view().v2_auth_enabled(), "a client's node has no effect");
    feed.apply(auth(set(AUTH_ENABLED, AUTH_IS_ENABLED))).unwrap();
    assert!(feed.view().v2_auth_enabled());
    feed.apply(auth(set("/users/a", "false"))).unwrap();
    assert!(feed.view().v2_auth_enabled());
    feed.apply(auth(request(WriteAction::Create, AUTH_ENABLED))).unwrap_err();
    assert!(feed.view().v2_auth_enabled(), "what is refused changes nothing");
    feed.apply(auth(set(AUTH_ENABLED, "false"))).unwrap();
    assert!(!feed.view().v2_auth_enabled());
    feed.finish();
}
