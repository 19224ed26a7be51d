//! `history`, `undo`, `revert`, `export`, `import` and `diff`: finding a wrong change, and undoing it in a running cluster.

use super::{Ctl, Running, urdctl};
use crate::harness::{Launch, Program, Server, test_both_servers};

/// A server, and `urdctl` for it.
struct Scene(Server);

impl Scene {
    /// Revisions 2 to 4 are right, and 5 to 7 are the mistake.
    fn with_mistake() -> Scene {
        let scene = Scene(Server::start_fresh(Program::Subject));
        scene.run_all(&["put /a/1 one", "put /a/2 two", "put /b bee"]);
        scene.run_all(&["del /a/1", "put /a/2 wrong", "put /a/ü new"]);
        scene
    }

    fn run(&self, line: &str) -> super::Printed {
        urdctl(&self.0.endpoint(), &line.split(' ').collect::<Vec<_>>())
    }

    fn run_all(&self, lines: &[&str]) {
        lines.iter().for_each(|line| drop(self.run(line).expect(0)));
    }

    /// All keys and values.
    fn data(&self) -> String {
        urdctl(&self.0.endpoint(), &["get", "", "--prefix"]).expect(0).replace('\n', " ")
    }

    fn grant(&self) -> String {
        self.run("lease grant 3600").expect(0).split(' ').nth(1).expect("an id").to_owned()
    }
}

#[test]
fn history_lists_changes_and_ends() {
    let scene = Scene::with_mistake();
    let expected = "2 PUT \"/a/1\" (3 bytes)\n3 PUT \"/a/2\" (3 bytes)\n5 DELETE \"/a/1\"\n\
                    6 PUT \"/a/2\" (5 bytes)\n7 PUT \"/a/ü\" (3 bytes)\n";
    assert_eq!(scene.run("history --prefix /a/").expect(0), expected);
    assert_eq!(scene.run("history /b --values").expect(0), "4 PUT \"/b\" \"bee\"\n");
    let some = scene.run("history --prefix /a/ --from-revision=4 --to-revision=5");
    assert_eq!(some.expect(0), "5 DELETE \"/a/1\"\n");
    assert_eq!(scene.run("history /a").expect(0), "");
    assert_eq!(scene.run("history /b --from-revision=99").expect(0), "");
    assert!(scene.run("history /b -w json").expect(0).contains("\"mod_revision\":4"));
    scene.run("history /b --from-revision=3 --to-revision=2").expect(4);

    scene.run_all(&["compaction 5"]);
    let rest = scene.run("history /a/1");
    assert_eq!(rest.expect(0), "5 DELETE \"/a/1\"\n");
    assert_eq!(rest.stderr(), "The changes before revision 5 are compacted.\n");
    for line in ["history /a/1 --from-revision=2", "history /a/1 --to-revision=4"] {
        let refused = scene.run(line);
        assert_eq!(refused.expect(1), "");
        assert!(refused.stderr().contains("the history begins at revision 5"), "{refused:?}");
    }
}

#[test]
fn revert_shows_its_changes_and_asks() {
    let scene = Scene::with_mistake();
    let plan = "create \"/a/1\" (3 bytes)\nupdate \"/a/2\" (3 bytes), last changed in revision 6\n\
                delete \"/a/ü\", last changed in revision 7\n";
    assert_eq!(scene.run("revert --prefix /a/ --to-revision 3").expect(1), plan);
    assert_eq!(scene.data(), "/a/2 wrong /a/ü new /b bee ");
    let done = scene.run("revert --prefix /a/ --to-revision 3 --yes").expect(0);
    assert_eq!(done, format!("{plan}Reverted 3 of 3 keys to revision 3\n"));
    assert_eq!(scene.data(), "/a/1 one /a/2 two /b bee ");
    let again = scene.run("revert --prefix /a/ --to-revision 3").expect(0);
    assert_eq!(again, "Reverted 0 of 0 keys to revision 3\n");
    assert_eq!(
        scene.run("history --prefix / --from-revision=8").expect(0).matches("8 ").count(),
        3
    );

    scene.run_all(&["compaction 5"]);
    for (revision, reason) in [(3, "is compacted"), (9, "is in the future")] {
        let refused = scene.run(&format!("revert /b --yes --to-revision {revision}"));
        assert!(refused.expect(1).is_empty() && refused.stderr().contains(reason), "{refused:?}");
    }
    // The abbreviation of `role` is older than `revert`.
    scene.run_all(&["r list"]);
}

#[test]
fn revert_leaves_alone_what_changes_meanwhile() {
    let scene = Scene::with_mistake();
    scene.run_all(&["put /b wrong", "put /c wrong"]);
    let arguments = ["revert", "--prefix", "/", "--to-revision=4"];
    let mut revert = Running::urdctl(&scene.0.endpoint(), &arguments);
    revert.complaint("Revert these 5 keys to revision 4?");
    scene.run_all(&["put /a/1 mine", "del /a/2", "put /a/ü mine", "compaction 12"]);
    revert.type_line("yes");
    for key in ["/a/1", "/a/2", "/a/ü"] {
        revert.complaint(&format!("skip \"{key}\": another client has changed it"));
    }
    assert_eq!(revert.lines(6)[5], "Reverted 2 of 5 keys to revision 4");
    assert_eq!(revert.wait(), Some(1));
    assert_eq!(scene.data(), "/a/1 mine /a/ü mine /b bee ");
}

#[test]
fn revert_keeps_leases_and_brings_back_no_dead_lock() {
    let scene = Scene(Server::start_fresh(Program::Subject));
    let live = scene.grant();
    let dead = scene.grant();
    scene
        .run_all(&[&format!("put /live 1 --lease={live}"), &format!("put /lock 2 --lease={dead}")]);
    scene.run_all(&["del --prefix /", &format!("lease revoke {dead}")]);
    let first = scene.run("revert --prefix / --to-revision=3 --yes");
    assert!(first.expect(1).ends_with("Reverted 1 of 2 keys to revision 3\n"));
    assert!(first.stderr().contains("skip \"/lock\": its lease has ended"), "{first:?}");
    assert_eq!(scene.data(), "/live 1 ");
    scene.run_all(&["revert --prefix / --to-revision=3 --yes --without-ended-leases"]);
    scene.run_all(&[&format!("lease revoke {live}")]);
    assert_eq!(scene.data(), "/lock 2 ");
}

#[test]
fn revert_reads_pages_and_fits_the_servers_limits() {
    let scene = Scene(Launch::new(Program::Subject).argument("--max-txn-ops=100").start());
    let variables = [("ETCDCTL_ENDPOINTS", &*scene.0.endpoint())];
    for hundred in 0..23 {
        let puts: String = (0..100).map(|it| format!("put /k/{it}/{hundred} {it}\n")).collect();
        let input = format!("\n{puts}\n\n");
        Ctl::Urdctl.run(Ctl::Urdctl.command(&variables).arg("txn"), input.as_bytes()).expect(0);
    }
    let before = scene.data();
    scene.run_all(&["del --prefix /k/1", "del --prefix /k/9", "put /k/55/x new"]);
    let done = scene.run("revert --prefix /k/ --to-revision=24 --yes").expect(0);
    assert!(done.ends_with("Reverted 507 of 507 keys to revision 24\n"), "{done}");
    assert!(scene.data() == before);
}

#[test]
fn undo_notices_a_key_that_comes_and_goes_before_the_answer() {
    let scene = Scene::with_mistake();
    let mut undo = Running::urdctl(&scene.0.endpoint(), &["undo", "5..7"]);
    undo.complaint("Restore these 3 keys?");
    scene.run_all(&["put /a/1 mine", "del /a/1"]);
    undo.type_line("yes");
    undo.complaint("skip \"/a/1\": another client has changed it");
    assert_eq!(undo.wait(), Some(1));
    assert_eq!(scene.data(), "/a/2 two /b bee ");
    assert!(scene.run("undo 5 --prefix /b --yes").stderr().contains("no such key has changed"));
}

fn undo_keeps_later_writes(program: Program) {
    let scene = Scene(Server::start_fresh(program));
    scene.run_all(&["put /a/1 one", "put /a/2 two", "put /a/3 three", "put /b bee"]);
    // Revisions 6 and 7 are the mistake.
    scene.run_all(&["del --prefix /a/", "put /c wrong"]);
    scene.run_all(&[
        "put /a/2 later",
        "put /a/3 later",
        "del /a/3",
        "put /a/4 later",
        "put /b later",
    ]);
    let first = scene.run("undo 6..7 --yes");
    let plan = "create \"/a/1\" (3 bytes)\ndelete \"/c\", last changed in revision 7\n";
    assert_eq!(first.expect(1), format!("{plan}Restored 2 of 4 keys\n"));
    let conflicts =
        ["\"/a/2\": it has changed again in revision 8", "\"/a/3\": it was deleted later"];
    assert!(conflicts.iter().all(|conflict| first.stderr().contains(conflict)), "{first:?}");
    assert_eq!(scene.data(), "/a/1 one /a/2 later /a/4 later /b later ");
    assert_eq!(scene.run("undo 6..7 --yes").expect(1), "Restored 0 of 2 keys\n");
    scene.run_all(&["undo 6 --prefix /a/3 --overwrite --yes"]);
    assert_eq!(scene.data(), "/a/1 one /a/2 later /a/3 three /a/4 later /b later ");

    scene.run_all(&["compaction 6"]);
    for (revisions, reason) in
        [("6", "is compacted"), ("7..99", "is in the future"), ("1", "above 1")]
    {
        let refused = scene.run(&format!("undo {revisions} --yes"));
        assert!(refused.expect(1).is_empty() && refused.stderr().contains(reason), "{refused:?}");
    }
}

fn exports_and_snapshots_bring_back_only_what_is_missing(program: Program) {
    let scene = Scene(Server::start_fresh(program));
    let [export, snapshot] =
        ["keys", "db"].map(|it| scene.0.directory().join(it).display().to_string());
    let lease = scene.grant();
    scene.run_all(&["put /a/1 one", "put /a/2 two", &format!("put /a/lock x --lease={lease}")]);
    scene.run_all(&["put /b bee", &format!("snapshot save {snapshot}")]);
    let lines = scene.run("export --prefix /a/").expect(0);
    assert_eq!(lines.lines().nth(1), Some(r#"{"key":"/a/1","value":"one"}"#));
    assert_eq!(scene.run(&format!("export snapshot:{snapshot} --prefix /a/")).expect(0), lines);
    std::fs::write(&export, format!("\u{feff}{}\r\n", lines.replace('\n', "\r\n"))).expect("write");
    scene.run_all(&[&format!("lease revoke {lease}")]);

    for source in [export.clone(), format!("snapshot:{snapshot}@4"), "4".into()] {
        scene.run_all(&["del --prefix /", "put /a/2 later", "put /a/3 later"]);
        let line = format!("import {source} --prefix /a/ --yes");
        assert_eq!(scene.run(&line).expect(1), "create \"/a/1\" (3 bytes)\nImported 1 of 3 keys\n");
        assert_eq!(scene.data(), "/a/1 one /a/2 later /a/3 later ");
        let differences = scene.run(&format!("diff {source} --prefix /a/2 --values")).expect(1);
        assert_eq!(differences, "- \"/a/2\" (\"two\")\n+ \"/a/2\" (\"later\")\n");
        scene.run_all(&[&format!("{line} --overwrite --without-ended-leases")]);
        assert_eq!(scene.data(), "/a/1 one /a/2 two /a/3 later /a/lock x ");
        assert_eq!(scene.run(&format!("diff {source} --prefix /a/2")).expect(0), "");
    }

    scene.run_all(&["del --prefix /"]);
    let mut damaged = std::fs::read(&snapshot).expect("read");
    *damaged.last_mut().expect("a hash") ^= 1;
    std::fs::write(&snapshot, damaged).expect("write");
    scene.run(&format!("import snapshot:{snapshot} --yes")).expect(1);
    let cut: String = lines.split_inclusive('\n').take(2).collect();
    for text in [&lines[..lines.len() - 5], &lines.repeat(2), &cut] {
        std::fs::write(&export, text).expect("write");
        scene.run(&format!("import {export} --yes")).expect(3);
    }
    assert_eq!(scene.data(), "");
    std::fs::write(&export, cut.split_once('\n').expect("two lines").1).expect("write");
    scene.run(&format!("import {export} --yes")).expect(0);
    assert_eq!(scene.data(), "/a/1 one ");
}

test_both_servers!(undo_keeps_later_writes, exports_and_snapshots_bring_back_only_what_is_missing);
