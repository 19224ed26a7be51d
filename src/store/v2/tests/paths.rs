//! Paths of clients, and keys in the tree.

use super::super::{V2Path, keys};

#[test]
fn paths_are_cleaned_as_by_go() {
    for (raw, clean) in [
        ("", "/"),
        ("/", "/"),
        ("a", "/a"),
        ("//a///b//", "/a/b"),
        ("/a/./b/.", "/a/b"),
        ("/a/../b", "/b"),
        ("/a/b/../../..", "/"),
        ("/../../a", "/a"),
        ("/a/...", "/a/..."),
        ("/..a/.b", "/..a/.b"),
    ] {
        assert_eq!(V2Path::new(raw).as_str(), clean, "{raw:?}");
        assert_eq!(V2Path::new(clean).as_str(), clean);
    }
}

#[test]
fn parts_and_ancestors() {
    let path = V2Path::new("/a/bc/d");
    assert_eq!(path.parts().collect::<Vec<_>>(), ["a", "bc", "d"]);
    assert_eq!(path.ancestors().collect::<Vec<_>>(), ["/a", "/a/bc"]);
    assert_eq!(V2Path::root().ancestors().count(), 0);
    assert_eq!(V2Path::new("/a").ancestors().count(), 0);
    for (path, above, is_within) in [
        ("/a/b", "/a", true),
        ("/a/b", "/", true),
        ("/", "/", true),
        ("/a", "/a", true),
        ("/ab", "/a", false),
        ("/a", "/a/b", false),
    ] {
        assert_eq!(V2Path::new(path).is_within(above), is_within, "{path} {above}");
    }
}

/// A directory's contents follow it directly, before longer names.
#[test]
fn keys_are_in_depth_first_order() {
    let ordered = ["/", "/a", "/a/\0", "/a/\0/x", "/a/\0a", "/a/\u{1}", "/a/b", "/a/b/c", "/a/c"];
    let ordered: Vec<&str> =
        ordered.into_iter().chain(["/a\0", "/a\u{1}", "/a\u{2}", "/a-b", "/ab", "/ä"]).collect();
    for pair in ordered.windows(2) {
        assert!(keys::node(pair[0]) < keys::node(pair[1]), "{pair:?}");
    }
    for path in &ordered {
        let own = keys::node(path);
        let begin = keys::contents_prefix(&own);
        let end = keys::subtree_end(&own);
        for other in &ordered {
            let is_content = path != other && V2Path::new(other).is_within(path);
            let is_between = (begin.clone()..end.clone()).contains(&keys::node(other));
            assert_eq!(is_between, is_content, "{other} in {path}");
            assert_eq!(keys::is_within(&keys::node(other), &own), is_content, "{other} in {path}");
        }
    }
    for path in ordered.into_iter().skip(1) {
        assert_eq!(keys::parse_node_path(&keys::node(path)).as_deref(), Some(path));
        let expiring = keys::expiring(-7, 9, &keys::node(path));
        let parsed = keys::parse_expiring_key(&expiring).expect("a key of that table");
        assert_eq!((parsed.expiration, parsed.path.as_str()), (-7, path));
    }
    assert_eq!(keys::parse_node_path(&keys::node("/")), None, "the root has no record");
}

#[test]
fn long_paths_are_refused() {
    let deep = "/a".repeat(urd_base::limits::V2_PATH_PARTS_MAX);
    assert!(!V2Path::new(&deep).is_too_long());
    assert!(V2Path::new(&(deep + "/a")).is_too_long());
    let long = format!("/{}", "a".repeat(urd_base::limits::V2_PATH_BYTES_MAX - 1));
    assert!(!V2Path::new(&long).is_too_long());
    assert!(V2Path::new(&(long + "a")).is_too_long());
}
