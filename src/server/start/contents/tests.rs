//! Starts on directories with made-up files. The cases in `tools/verify/tests/cases` use real servers.

use std::os::unix::fs::symlink;

use super::*;

const SEGMENT: &str = "0000000000000001.segment";
const STORED: &str = r#"{"format":2,"cluster_id":1,"member_id":2,"first_members":[]}"#;

/// A directory with the data directory `data` in it.
struct Site(tempfile::TempDir);

impl Site {
    /// Has these files, and directories whose names end in a slash. `SEGMENT` in a name means [`SEGMENT`].
    fn with(names: &[&str]) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        names.iter().for_each(|name| site.add(name));
        site
    }

    fn flat() -> Self {
        Self::with(&["data/identity.json", "data/tree/checkpoint", "data/wal/SEGMENT"])
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name.replace("SEGMENT", SEGMENT))
    }

    fn add(&self, name: &str) {
        let path = self.path(name);
        if name.ends_with('/') {
            return fs::create_dir_all(path).unwrap();
        }
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, if name.ends_with(IDENTITY) { STORED } else { name }).unwrap();
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Does what a start does to its directories. Returns whether it is a first start.
    fn start(&self, wal_dir: Option<&str>) -> Result<bool, DataDirError> {
        let (data_dir, wal_dir) = (self.path("data"), wal_dir.map(|name| self.path(name)));
        let config = Config { data_dir, wal_dir, ..Config::default() };
        let mut data_dir = DataDir::open(&config.data_dir)?;
        prepare(&config, &mut data_dir)?;
        let is_first = data_dir.stored_identity()?.is_none();
        let fresh = is_first.then(|| StoredIdentity::new(3, 4, Vec::new()));
        create(&config, &mut data_dir, fresh.as_ref()).map(|()| is_first)
    }

    fn refusal(&self, wal_dir: Option<&str>) -> String {
        let text = self.start(wal_dir).unwrap_err().to_string();
        text.replace(&format!("{}/", self.0.path().display()), "")
    }

    fn wipe(&self) {
        fs::remove_dir_all(self.path("data/member")).unwrap();
    }
}

#[test]
fn files_beside_member_do_not_count() {
    for names in [
        &[][..],
        &["data/config", "data/name", "data/base/1/2", "data/backup.wal", "data/wal/notes"],
        &["data/member/lost+found/", "data/member/snap/", "data/member/wal/"],
        &["data/LOCK", "data/member/urd/tree/", "data/member/urd/identity.json.new"],
    ] {
        let site = Site::with(names);
        assert!(site.start(None).unwrap(), "{names:?}");
        assert!(!site.start(None).unwrap(), "{names:?}");
    }
    let site = Site::with(&["data/"]);
    fs::write(site.path("data/identity.json"), "of another program").unwrap();
    assert!(site.start(None).unwrap());
    assert_eq!(site.text("data/identity.json"), "of another program");
}

#[test]
fn data_without_an_identity_are_refused() {
    for (name, words) in [
        ("data/member/urd/tree/checkpoint", "data/member/urd/tree holds a member's log"),
        ("data/member/urd/wal/SEGMENT", "data/member/urd/wal holds a member's log"),
        ("data/tree/checkpoint", "data/tree holds a member's log"),
        ("data/wal/SEGMENT", "data/wal holds a member's log"),
        ("data/member/member/snap/db", "data/member is not empty (member)"),
        ("data/proxy/cluster", "data is not empty (proxy)"),
    ] {
        let text = Site::with(&[name]).refusal(None);
        assert!(text.contains(words), "{name}: {text}");
    }
}

#[test]
fn two_sets_of_data_are_refused_with_both_named() {
    for (name, other) in [
        ("data/member/snap/db", "data/member/snap"),
        ("data/member/wal/0-0.wal", "data/member/wal"),
        ("data/member/member/urd/identity.json", "data/member/member"),
    ] {
        let (flat, current) = (Site::flat(), Site::with(&["data/member/urd/identity.json", name]));
        flat.add(name);
        let text = flat.refusal(None);
        assert!(text.contains("data/tree") && text.contains(other), "{text}");
        assert_eq!(flat.text("data/identity.json"), STORED);
        let text = current.refusal(None);
        assert!(text.contains("data/member/urd") && text.contains(other), "{text}");
    }
    let site = Site::flat();
    site.add("data/member/urd/identity.json");
    assert!(site.refusal(None).contains("data/member/urd"));
}

#[test]
fn a_copy_that_followed_the_links_starts() {
    let site = Site::with(&["data/member/urd/identity.json", "data/member/urd/wal/SEGMENT"]);
    ["data/member/urd/tree/checkpoint", "data/member/snap/"].iter().for_each(|name| site.add(name));
    let database = site.path("data/member/snap/db");
    fs::copy(site.path("data/member/urd/tree/checkpoint"), &database).unwrap();
    assert!(!site.start(None).unwrap());
    assert!(database.is_symlink());
}

#[test]
fn a_flat_directory_is_moved_and_can_be_wiped() {
    let site = Site::flat();
    site.add("data/migrated");
    assert!(!site.start(None).unwrap());
    for name in ["identity.json", "tree/checkpoint", "wal/SEGMENT", "migrated"] {
        let moved = site.path(&format!("data/member/urd/{name}")).canonicalize().unwrap();
        assert!(moved.starts_with(site.path("data/member").canonicalize().unwrap()), "{name}");
        assert_eq!(site.path(&format!("data/{name}")).canonicalize().unwrap(), moved);
    }
    // An earlier release has changed the identity's format.
    fs::remove_file(site.path("data/identity.json")).unwrap();
    site.add("data/identity.json");
    assert!(!site.start(None).unwrap() && site.path("data/identity.json").is_symlink());
    site.wipe();
    assert_eq!(of_target(&site.path("data")).unwrap(), [""; 0]);
    assert!(site.start(None).unwrap());
}

#[test]
fn a_move_leaves_the_log_where_the_operator_has_put_it() {
    let named = Site::flat();
    assert!(!named.start(Some("data/wal")).unwrap());
    assert!(!named.path("data/wal").is_symlink() && named.path("data/wal/SEGMENT").exists());

    let linked = Site::with(&["data/identity.json", "data/tree/checkpoint", "disk/SEGMENT"]);
    symlink("../disk", linked.path("data/wal")).unwrap();
    assert!(!linked.start(None).unwrap());
    assert_eq!(linked.text("data/member/urd/wal/SEGMENT"), "disk/SEGMENT");

    let inner = Site::with(&["data/identity.json", "data/tree/checkpoint"]);
    inner.add("data/member/wal/SEGMENT");
    assert!(inner.refusal(None).contains("holds no log"));
    assert!(!inner.path("data/tree").is_symlink(), "a refusal moves nothing");
    assert!(!inner.start(Some("data/member/wal")).unwrap());
}

#[test]
fn a_later_start_needs_the_log() {
    let site = Site::with(&["data/member/urd/identity.json", "disk/"]);
    // An earlier start has failed before it opened the log.
    site.start(None).unwrap();
    site.add("data/member/urd/tree/checkpoint");
    for wal_dir in [None, Some("disk"), Some("missing")] {
        let text = site.refusal(wal_dir);
        assert!(text.contains("holds no log") && !text.contains("leave out"), "{text}");
    }
    site.add("data/member/urd/wal/SEGMENT");
    site.start(None).unwrap();
    assert!(site.refusal(Some("missing")).contains("leave out --wal-dir"));
}

#[test]
fn only_the_log_of_the_same_data_directory_is_set_aside() {
    let site = Site::with(&["log/SEGMENT"]);
    assert!(site.refusal(Some("log")).contains("log holds a member's log"));
    fs::remove_file(site.path("log/SEGMENT")).unwrap();
    assert!(site.start(Some("log")).unwrap());
    ["log/SEGMENT", "data/member/urd/tree/checkpoint"].iter().for_each(|name| site.add(name));

    // As if the disk of the data directory were not mounted.
    fs::rename(site.path("data/member"), site.path("away")).unwrap();
    assert!(site.start(Some("log")).unwrap());
    let aside = names(&site.path("log")).find(|name| name.starts_with(".replaced-")).unwrap();
    assert_eq!(site.text(&format!("log/{aside}/SEGMENT")), "log/SEGMENT");
    assert!(!has_log(&site.path("log")));
    site.add("log/SEGMENT");
    site.wipe();
    fs::rename(site.path("away"), site.path("data/member")).unwrap();
    assert!(site.refusal(Some("log")).contains("the log of another member"));
}

#[test]
fn a_first_start_that_fails_leaves_no_member() {
    let site = Site::with(&["log/.owner.new/"]);
    assert!(site.refusal(Some("log")).contains(".owner"));
    assert_eq!(names(&site.path("data")).count(), 0);
}

#[test]
fn etcds_default_directory_is_used_unless_urds_has_a_member() {
    let site = Site::with(&[]);
    let name = site.path("m").display().to_string();
    let config = Config { name, data_dir: site.path("m.urd"), ..Config::default() };
    let chosen = |config: &Config| with_data_dir(config).data_dir;
    assert_eq!(chosen(&config), site.path("m.urd"));
    site.add("m.etcd/member/");
    assert_eq!(chosen(&config), site.path("m.etcd"));
    assert_eq!(chosen(&Config { is_data_dir_given: true, ..config.clone() }), site.path("m.urd"));
    site.add("m.urd/member/");
    assert_eq!(chosen(&config), site.path("m.urd"));
}
