//! Starts on directories with made-up files. The cases in `tools/testing/integration/cases` use real
//! servers.

use std::os::unix::fs::symlink;

use super::*;
use crate::data_dir::{CHECKPOINT_FILE, names};

const SEGMENT: &str = "0000000000000001.segment";
const STORED: &str = r#"{"format":2,"cluster_id":1,"member_id":2,"first_members":[]}"#;

/// A directory with the data directory `data` in it.
struct Site(tempfile::TempDir);

impl Site {
    /// Has these files, and directories whose names end in a slash. `SEGMENT` in a name means
    /// [`SEGMENT`].
    fn with(names: &[&str]) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        names.iter().for_each(|name| site.add(name));
        site
    }

    fn flat() -> Self {
        Self::with(&["data/identity.json", "data/tree/checkpoint", "data/wal/SEGMENT"])
    }

    /// A member of release 0.2.0.
    fn nested() -> Self {
        let files = ["identity.json", "tree/checkpoint", "wal/SEGMENT", "members"];
        let site = Self::with(&["data/member/snap/.touch/"]);
        files.iter().for_each(|name| site.add(&format!("data/member/urd/{name}")));
        symlink("urd/wal", site.path("data/member/wal")).unwrap();
        symlink("../urd/tree/checkpoint", site.path("data/member/snap/db")).unwrap();
        site
    }

    /// Changes files by commands that `;` separates. A target is the new path, and not its
    /// directory. There is no shell, since a child process would hold the locks of other tests for
    /// a moment.
    fn run(&self, commands: &str) {
        for command in commands.split(';') {
            match command.split_whitespace().collect::<Vec<_>>()[..] {
                ["mv", from, to] => fs::rename(self.path(from), self.path(to)).unwrap(),
                ["rm", name] => fs::remove_dir_all(self.path(name)).unwrap(),
                ["add", name] => self.add(name),
                ["ln", target, name] => symlink(target, self.path(name)).unwrap(),
                ["cp", from, to] => copy(&self.path(from), &self.path(to)),
                [] => {}
                _ => panic!("unknown command: {command}"),
            }
        }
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
        self.start_or_join(wal_dir, false)
    }

    fn start_or_join(&self, wal_dir: Option<&str>, joins: bool) -> Result<bool, DataDirError> {
        let data_dir = self.path("data");
        let wal_dir = wal_dir.map(|name| self.path(name));
        let config = Config { data_dir, wal_dir, auto_rejoin: joins, ..Config::default() };
        let mut data_dir = DataDir::open(&config.data_dir)?;
        prepare(&config, &mut data_dir)?;
        let is_first = data_dir.stored_identity()?.is_none();
        let fresh = is_first.then(|| StoredIdentity::new(3, 4, Vec::new()));
        create(&config, &mut data_dir, fresh.as_ref())?;
        // The opening of the log and of the store.
        for file in [config.log_dir().join(SEGMENT), config.engine_dir().join(CHECKPOINT_FILE)] {
            fs::File::options().append(true).create(true).open(file).unwrap();
        }
        log_end::LogEndFile::create(&config.state_dir(), urd_wal::LogPosition::default()).unwrap();
        log_owner::renew_token(&config.state_dir(), &config.log_dir(), &config.data_dir)?;
        Ok(is_first)
    }

    fn refusal(&self, wal_dir: Option<&str>) -> String {
        let text = self.start(wal_dir).unwrap_err().to_string();
        text.replace(&format!("{}/", self.0.path().display()), "")
    }

    fn wipe(&self) {
        fs::remove_dir_all(self.path("data/member")).unwrap();
    }
}

/// Lays a copy of `from` over `to`, without its links.
fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        names(from).for_each(|name| copy(&from.join(&name), &to.join(&name)));
    } else if !from.is_symlink() {
        fs::copy(from, to).unwrap();
    }
}

#[test]
fn files_beside_member_do_not_count() {
    for names in [
        &[][..],
        &["data/config", "data/name", "data/base/1/2", "data/backup.wal", "data/wal/notes"],
        &["data/member/lost+found/", "data/member/snap/", "data/member/wal/"],
        &["data/LOCK", "data/member/snap/urd/tree/", "data/member/snap/urd/identity.json.new"],
        &["data/member/snap/urd/disk", "data/member/snap/urd/disk.copy", "data/member/urd/LOCK"],
        &["data/member/etcd/snap/db", "data/member/urd.reverted/identity.json"],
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
        ("data/member/snap/urd/tree/checkpoint", "data/member/snap/urd holds a member's log"),
        ("data/member/wal/SEGMENT", "data/member/wal holds a member's log"),
        ("data/tree/checkpoint", "data/tree holds a member's log"),
        ("data/wal/SEGMENT", "data/wal holds a member's log"),
        ("data/member/member/snap/db", "data/member is not empty (member)"),
        ("data/member/snap/snap/db", "data/member is not empty (snap/snap)"),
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
        ("data/member/member/snap/urd/identity.json", "data/member/member"),
    ] {
        let flat = Site::flat();
        let current = Site::with(&["data/member/snap/urd/identity.json", name]);
        flat.add(name);
        let text = flat.refusal(None);
        assert!(text.contains("data/tree") && text.contains(other), "{text}");
        assert_eq!(flat.text("data/identity.json"), STORED);
        let text = current.refusal(None);
        assert!(text.contains("data/member/snap/urd") && text.contains(other), "{text}");
    }
    let site = Site::flat();
    site.add("data/member/snap/urd/identity.json");
    assert!(site.refusal(None).contains("data/member/snap/urd"));
}

#[test]
fn a_copy_that_followed_the_links_starts() {
    let site = Site::with(&["data/member/snap/urd/identity.json", "data/member/wal/SEGMENT"]);
    ["data/member/snap/urd/tree/checkpoint", "data/member/snap/"]
        .iter()
        .for_each(|name| site.add(name));
    let database = site.path("data/member/snap/db");
    fs::write(&database, "urd-tree").unwrap();
    assert!(!site.start(None).unwrap());
    assert!(database.symlink_metadata().is_err());
}

#[test]
fn a_flat_directory_is_moved_and_can_be_wiped() {
    let site = Site::flat();
    site.add("data/migrated");
    assert!(!site.start(None).unwrap());
    assert_eq!(site.text("data/member/wal/SEGMENT"), "data/wal/SEGMENT");
    assert_eq!(site.text("data/member/snap/urd/migrated"), "data/migrated");
    assert_eq!(
        names_without_system_files(&site.path("data")).unwrap(),
        ["identity.json", "member"]
    );
    site.wipe();
    assert_eq!(names_blocking_restore(&site.path("data")).unwrap(), [""; 0]);
    assert!(site.start(None).unwrap());
}

#[test]
fn the_links_for_release_0_1_are_removed() {
    // That release may have replaced its link `identity.json` by a file.
    for identity in ["ln member/urd/identity.json data/identity.json", "add data/identity.json"] {
        let site = Site::nested();
        site.run(&format!("ln member/urd/tree data/tree; ln member/urd/wal data/wal; {identity}"));
        assert!(!site.start(None).unwrap());
        let left = names_without_system_files(&site.path("data")).unwrap();
        assert_eq!(left, ["identity.json", "member"]);
        assert!(site.text("data/identity.json").contains(r#""format":4"#));
    }
}

#[test]
fn a_nested_directory_is_moved() {
    let site = Site::nested();
    for _ in 0..2 {
        assert!(!site.start(None).unwrap());
        assert_eq!(names_without_system_files(&site.path("data/member")).unwrap(), ["snap", "wal"]);
        assert!(!site.path("data/member/wal").is_symlink());
        assert_eq!(site.text("data/member/wal/SEGMENT"), "data/member/urd/wal/SEGMENT");
        assert_eq!(
            site.text("data/member/snap/urd/tree/checkpoint"),
            "data/member/urd/tree/checkpoint"
        );
    }
}

#[test]
fn the_log_end_of_release_0_2_counts() {
    let site = Site::nested();
    let line = "urd-log-end 1 0000000000000001 00175200 972686cd\n";
    fs::write(site.path("data/member/urd/log-end"), line).unwrap();
    let end = urd_wal::LogPosition { segment: urd_wal::SegmentId(1), offset: 0x17_5200 };
    let config = Config { data_dir: site.path("data"), ..Config::default() };
    let mut data_dir = DataDir::open(&config.data_dir).unwrap();
    assert_eq!(data_dir.known_log_end(), Ok(end.into()));
    prepare(&config, &mut data_dir).unwrap();
    assert_eq!(log_end::read(&config.state_dir()), Ok(end.into()));
}

#[test]
fn a_member_that_release_0_2_has_restored_replaces_its_former_log() {
    let site = Site::nested();
    site.add("log/SEGMENT");
    let owner = |token| format!("00000000000000{token}\n{}", site.path("data").display());
    fs::write(site.path("data/member/urd/log-token"), "00000000000000aa").unwrap();
    fs::write(site.path("data/member/urd/wal/.owner"), owner("aa")).unwrap();
    fs::write(site.path("log/.owner"), owner("bb")).unwrap();
    for _ in 0..2 {
        assert!(!site.start(Some("log")).unwrap());
        assert_eq!(site.text("log/SEGMENT"), "data/member/urd/wal/SEGMENT");
    }
}

#[test]
fn a_nested_directory_keeps_its_log_wherever_that_is() {
    for (command, wal_dir, log) in [
        ("mv ~/urd/wal log", Some("log"), "log"),
        (
            "rm ~/wal; mv ~/urd/wal ~/wal; add ~/urd/wal/",
            Some("data/member/wal"),
            "data/member/wal",
        ),
        ("", Some("data/member/wal"), "data/member/wal"),
        ("mv ~/urd/wal log; ln ../../../log ~/urd/wal", None, "log"),
        ("mv ~/urd/wal ~/urd/log; ln log ~/urd/wal", None, "data/member/wal"),
        // A copy that has followed the link, and has been running since.
        ("rm ~/wal; add ~/wal/SEGMENT", None, "data/member/wal"),
    ] {
        let site = Site::nested();
        site.run(&command.replace('~', "data/member"));
        for _ in 0..2 {
            assert!(!site.start(wal_dir).unwrap(), "{command}");
            assert_eq!(site.text(&format!("{log}/SEGMENT")), "data/member/urd/wal/SEGMENT");
        }
    }
}

#[test]
fn the_token_of_release_0_2_counts() {
    let site = Site::nested();
    site.run("mv data/member/urd/wal log");
    fs::write(site.path("data/member/urd/log-token"), "00000000000000aa").unwrap();
    fs::write(site.path("log/.owner"), "00000000000000bb\n/data").unwrap();
    assert!(site.refusal(Some("log")).contains("log/.owner marks the log of another member"));
    assert!(site.path("data/member/urd").exists(), "a refusal moves nothing");
    let reader = DataDir::open_read_only(&site.path("data")).unwrap();
    assert!(reader.checked_log(Some(&site.path("log"))).is_err());
    drop(reader);
    fs::write(site.path("log/.owner"), "00000000000000aa\n/data").unwrap();
    assert!(!site.start(Some("log")).unwrap());
    assert!(!site.start(Some("log")).unwrap());
}

#[test]
fn the_links_of_release_0_2_are_no_backup() {
    for (command, link) in [("", "snap/db"), ("rm data/member/snap", "wal")] {
        let site = Site::nested();
        site.run(&format!("rm data/member/urd; {command}"));
        let text = site.refusal(None);
        assert!(text.contains(&format!("data/member/{link} is only a link")), "{text}");
    }
}

#[test]
fn parts_of_two_copies_are_refused() {
    for (command, words) in [
        ("rm data/member/snap", "data/member/wal holds a member's log"),
        ("rm data/member/wal", "data/member/wal holds no log"),
        ("rm data/member/wal; mv old/member/wal data/member/wal", "log of another member"),
        ("rm data/member/snap; mv old/member/snap data/member/snap", "log of another member"),
        ("cp old/member/wal data/member/wal", "a copy was laid over"),
        ("cp old/member/snap data/member/snap", "a copy was laid over"),
        ("cp old data", "a copy was laid over"),
        ("mv old/member/snap data/member/snap/snap", "data/member/snap/snap has other data"),
    ] {
        let site = Site::with(&[]);
        site.start(None).unwrap();
        site.run("cp data old");
        site.start(None).unwrap();
        site.run(command);
        let text = site.refusal(None);
        assert!(text.contains(words), "{command}: {text}");
    }
}

#[test]
fn a_kill_while_the_token_is_renewed_leaves_a_pair() {
    for token in ["a", "b"] {
        let site = Site::with(&["data/member/snap/urd/identity.json", "data/member/wal/SEGMENT"]);
        site.add("data/member/snap/urd/paired-a-b");
        site.add(&format!("data/member/wal/urd-{token}.wal"));
        assert!(!site.start(None).unwrap());
        assert!(!site.start(None).unwrap());
    }
}

#[test]
fn a_move_leaves_the_log_where_the_operator_has_put_it() {
    let named = Site::flat();
    assert!(!named.start(Some("data/wal")).unwrap());
    assert!(!named.path("data/wal").is_symlink() && named.path("data/wal/SEGMENT").exists());

    let linked = Site::with(&["data/identity.json", "data/tree/checkpoint", "disk/SEGMENT"]);
    symlink("../disk", linked.path("data/wal")).unwrap();
    assert!(!linked.start(None).unwrap());
    assert_eq!(linked.text("data/member/wal/SEGMENT"), "disk/SEGMENT");

    let inner = Site::with(&["data/identity.json", "data/tree/checkpoint"]);
    inner.add("data/member/wal/SEGMENT");
    assert!(inner.refusal(None).contains("holds no log"));
    assert!(!inner.path("data/tree").is_symlink(), "a refusal moves nothing");
    assert!(!inner.start(Some("data/member/wal")).unwrap());
}

#[test]
fn a_later_start_needs_the_log() {
    let site = Site::with(&["data/member/snap/urd/identity.json", "disk/"]);
    // An earlier start has failed before it opened the log.
    site.start(None).unwrap();
    fs::remove_file(site.path("data/member/wal/SEGMENT")).unwrap();
    for wal_dir in [None, Some("disk"), Some("missing")] {
        let text = site.refusal(wal_dir);
        assert!(text.contains("holds no log") && !text.contains("leave out"), "{text}");
    }
    site.add("data/member/wal/SEGMENT");
    site.start(None).unwrap();
    assert!(site.refusal(Some("missing")).contains("leave out --wal-dir"));
}

#[test]
fn only_the_log_of_the_same_data_directory_is_set_aside() {
    let site = Site::with(&["log/SEGMENT"]);
    assert!(site.refusal(Some("log")).contains("log holds a member's log"));
    fs::remove_file(site.path("log/SEGMENT")).unwrap();
    assert!(site.start(Some("log")).unwrap());
    ["log/SEGMENT", "data/member/snap/urd/tree/checkpoint"].iter().for_each(|name| site.add(name));

    // As if the disk of the data directory were not mounted.
    fs::rename(site.path("data/member"), site.path("away")).unwrap();
    assert!(site.refusal(Some("log")).contains("log holds a member's log"));
    assert!(site.start_or_join(Some("log"), true).unwrap());
    let aside = names(&site.path("log")).find(|name| name.starts_with(".replaced-")).unwrap();
    assert_eq!(site.text(&format!("log/{aside}/SEGMENT")), "log/SEGMENT");
    assert_eq!(site.text("log/SEGMENT"), "");
    site.wipe();
    fs::rename(site.path("away"), site.path("data/member")).unwrap();
    assert!(site.refusal(Some("log")).contains("the log of another member"));
}

#[test]
fn a_first_start_that_fails_leaves_no_member() {
    let site = Site::with(&["data/member/snap/urd/", "log"]);
    assert!(site.refusal(Some("log")).contains("log"));
    assert_eq!(names(&site.path("data")).count(), 0);
}

#[test]
fn etcds_default_directory_is_used_unless_urds_has_a_member() {
    let site = Site::with(&[]);
    let name = site.path("m").display().to_string();
    let config = Config { name, data_dir: site.path("m.urd"), ..Config::default() };
    let chosen = |config: &Config| with_default_data_dir(config).data_dir;
    assert_eq!(chosen(&config), site.path("m.urd"));
    site.add("m.etcd/member/");
    assert_eq!(chosen(&config), site.path("m.etcd"));
    assert_eq!(chosen(&Config { is_data_dir_given: true, ..config.clone() }), site.path("m.urd"));
    assert!(check_default_data_dir(&with_default_data_dir(&config)).is_ok());
    site.add("m.urd/member/");
    let refused = check_default_data_dir(&with_default_data_dir(&config));
    assert!(matches!(refused, Err(DataDirError::TwoDefaults(..))), "{refused:?}");
    assert!(check_default_data_dir(&Config { is_data_dir_given: true, ..config }).is_ok());
}

#[test]
fn a_database_that_is_copied_onto_the_link_of_release_0_5_is_neither_ignored_nor_harmful() {
    let site = Site::nested();
    site.start(None).unwrap();
    let placeholder = "data/member/snap/.touch/urd/tree/checkpoint";
    let database = site.path("data/member/snap/db");
    site.add(placeholder);
    symlink(".touch/urd/tree/checkpoint", &database).unwrap();
    fs::write(&database, [0; 8192]).unwrap();
    assert!(site.refusal(None).contains(&format!("{placeholder} has other data")));
    site.run(&format!("mv {placeholder} away"));
    site.start(None).unwrap();
    assert!(database.symlink_metadata().is_err());
    assert_eq!(
        site.text("data/member/snap/urd/tree/checkpoint"),
        "data/member/urd/tree/checkpoint"
    );
}
