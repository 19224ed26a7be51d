//! Members whose files are damaged or missing repair them, or say what is lost.

use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::load::Load;
use crate::harness::{
    Cluster, Program, SETTLE_TIMEOUT, assert_logged, built, get_request, incompressible, only_urd,
    put_request, store_files, wait_for, wait_until,
};

const REASON: &str = "etcd does not repair itself";
const REPAIRED: &str = "repaired the files";
const NAMES: [&str; 3] = ["first", "second", "third"];

fn value(name: &str) -> Vec<u8> {
    format!("the {name} value to be hurt").into_bytes()
}

/// Removes a member's log, but not the file that pairs its directory with the member.
fn remove_segments(data: &Path) {
    for file in std::fs::read_dir(data.join("member/wal")).expect("list it").flatten() {
        if !urd_wal::is_owner_file(&file.file_name().to_string_lossy()) {
            std::fs::remove_file(file.path()).expect("remove");
        }
    }
}

/// Flips a bit of `text` in each of these files of a member. Returns the last file that has the
/// text.
fn flip(data: &Path, files: MemberFiles, text: &[u8]) -> PathBuf {
    let mut flipped = Vec::new();
    for entry in std::fs::read_dir(data.join("member").join(files.directory)).expect("list it") {
        let path = entry.expect("an entry").path();
        if !path.to_string_lossy().ends_with(files.ending) {
            continue;
        }
        let bytes = std::fs::read(&path).unwrap_or_default();
        let Some(at) = memchr::memmem::find(&bytes, text) else { continue };
        let file = std::fs::File::options().write(true).open(&path).expect("open it");
        if file.write_all_at(&[bytes[at] ^ 4], at as u64).and_then(|()| file.sync_all()).is_ok() {
            flipped.push(path);
        }
    }
    flipped.into_iter().max().expect("a file has the text")
}

/// The files of one kind below a member's directory.
#[derive(Clone, Copy, PartialEq)]
struct MemberFiles {
    directory: &'static str,
    ending: &'static str,
}

const HISTORY: MemberFiles = MemberFiles { directory: "snap/urd/tree", ending: ".history" };
const INDEX: MemberFiles = MemberFiles { directory: "snap/urd/tree", ending: ".keys" };
const LOG: MemberFiles = MemberFiles { directory: "wal", ending: ".segment" };

/// Puts the values, with others after each.
async fn fill(cluster: &Cluster) {
    let mut client = cluster.client(&cluster.wait_for_leader().await).await;
    for name in NAMES {
        client.put(put_request(name, &value(name))).await.expect("put");
        for number in 0..5 {
            client
                .put(put_request(&format!("{name}{number}"), &incompressible(1000)))
                .await
                .expect("put");
        }
    }
    cluster.assert_equal().await;
}

/// Returns whether it has succeeded, and its output.
fn urdctl(cluster: &Cluster, name: &str, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(built("urdctl"));
    command.arg(format!("--endpoints={}", cluster.endpoint(name))).args(arguments);
    let output = command.output().expect("run urdctl");
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
    )
}

/// Afterwards the store's files have all values.
fn write_files(cluster: &Cluster) {
    for name in cluster.names() {
        assert!(urdctl(cluster, &name, &["defrag", "--command-timeout=60s"]).0);
    }
}

async fn assert_whole(cluster: &mut Cluster) {
    for member in cluster.names() {
        cluster.wait_until_healthy(&member);
        for name in NAMES {
            let found = cluster.client(&member).await.range(get_request(name)).await.expect("get");
            assert_eq!(found.kvs[0].value, value(name), "{member}");
        }
        let (is_sound, output) = urdctl(cluster, &member, &["scrub"]);
        assert!(is_sound && output.contains("has no damage"), "{output}");
    }
    cluster.assert_equal().await;
}

fn await_repairs(cluster: &Cluster, name: &str, count: usize) {
    let is_done = || cluster.log(name).matches(REPAIRED).count() >= count;
    if !crate::harness::try_wait_until(SETTLE_TIMEOUT, is_done) {
        panic!("repair {count} is missing:\n{}", cluster.log(name));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_repairs_what_a_scrub_or_a_read_finds() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    fill(&cluster).await;
    write_files(&cluster);
    let hurt = cluster.wait_for_leader().await;
    let data = cluster.data(&hurt);
    let path = flip(&data, HISTORY, &value("first"));
    // This command waits for a silent endpoint, and comes to the member after its repair.
    let silent = TcpListener::bind("127.0.0.1:0").expect("listen");
    let endpoints =
        format!("{},{}", silent.local_addr().expect("an address"), cluster.endpoint(&hurt));
    let late = Command::new(built("urdctl"))
        .args(["scrub", "--dial-timeout=60s", "--command-timeout=60s", "--endpoints", &endpoints])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("run urdctl");
    let (waiting, _) = silent.accept().expect("accept");
    let (is_sound, output) = urdctl(&cluster, &hurt, &["scrub"]);
    assert!(
        !is_sound && output.contains(&format!("{}: damaged at offset 0", path.display())),
        "{output}"
    );
    await_repairs(&cluster, &hurt, 1);
    assert_whole(&mut cluster).await;
    drop(waiting);
    drop(silent);
    let output = late.wait_with_output().expect("wait for urdctl").stdout;
    let output = String::from_utf8_lossy(&output);
    assert!(output.contains("has just repaired its files"), "{output}");

    // These pages were read before.
    flip(&data, INDEX, b"second");
    let (is_read, output) = urdctl(&cluster, &hurt, &["get", "second"]);
    assert!(!is_read || output.contains("the second value"), "{output}");
    await_repairs(&cluster, &hurt, 2);
    assert_whole(&mut cluster).await;

    for (path, _) in store_files(&data, ".history") {
        std::fs::File::create(path).expect("cut it short");
    }
    urdctl(&cluster, &hurt, &["get", "third"]);
    await_repairs(&cluster, &hurt, 3);
    assert_whole(&mut cluster).await;
}

/// Otherwise a copy would stay damaged until the next start, by when its twin may be lost, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_rewrites_the_copies_of_the_disk_id() {
    if only_urd(REASON) {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 1, &[]);
    let name = cluster.wait_for_leader().await;
    let state = cluster.data(&name).join("member/snap/urd");
    let [disk, copy] = ["disk", "disk.copy"].map(|file| state.join(file));
    let scrub_and_compare = || {
        let (is_sound, output) = urdctl(&cluster, &name, &["scrub"]);
        assert!(is_sound, "{output}");
        let [disk, copy] = [&disk, &copy].map(|it| std::fs::read_to_string(it).expect("read"));
        assert!(disk.starts_with('{') && disk == copy, "{disk} {copy}");
    };
    scrub_and_compare();
    std::fs::write(&disk, "torn").expect("write");
    scrub_and_compare();
    std::fs::remove_file(&copy).expect("remove");
    scrub_and_compare();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_repairs_damaged_and_missing_files_under_load() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    fill(&cluster).await;
    let load = Load::start(&cluster, 4);
    let hurt = cluster.follower().await;
    let data = cluster.data(&hurt);
    let harms: [&dyn Fn(); 4] = [
        &|| drop(flip(&data, LOG, &value("second"))),
        &|| remove_segments(&data),
        &|| std::fs::remove_dir_all(data.join("member/snap/urd/tree")).expect("remove"),
        &|| {
            std::fs::write(data.join("member/snap/urd/identity.json"), "").expect("write");
            std::fs::remove_file(store_files(&data, ".history").remove(0).0).expect("remove");
        },
    ];
    for (before, harm) in harms.into_iter().enumerate() {
        load.wait_for_progress(100).await;
        if before >= 2 {
            write_files(&cluster);
        }
        cluster.kill(&hurt);
        harm();
        cluster.launch(&hurt);
        await_repairs(&cluster, &hurt, before + 1);
        cluster.wait_until_healthy(&hurt);
    }
    load.check(&cluster).await;
    assert_whole(&mut cluster).await;
}

/// Only a leader keeps the entries after its snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_waits_for_the_snapshot_of_the_next() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    fill(&cluster).await;
    write_files(&cluster);
    let hurt = cluster.wait_for_leader().await;
    let others: Vec<_> = cluster.names().into_iter().filter(|name| *name != hurt).collect();
    // One other member responds, and cannot be elected. The follower is killed first, since two
    // members elect a leader at once.
    cluster.kill(&others[0]);
    cluster.kill(&hurt);
    // On a busy machine, the remaining member may have become the leader before the kills. Wait
    // until it steps down.
    let stepping_down = async {
        while cluster.status(&others[1]).await.is_none_or(|status| status.leader != 0) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(SETTLE_TIMEOUT, stepping_down).await.expect("a lone member steps down");
    std::fs::remove_file(store_files(&cluster.data(&hurt), ".history").remove(0).0)
        .expect("remove");
    cluster.launch_with(&hurt, &["--election-timeout=50000"]);
    wait_until("the warning", SETTLE_TIMEOUT, || cluster.log(&hurt).contains("the repair waits"));
    cluster.launch(&others[0]);
    await_repairs(&cluster, &hurt, 1);
    assert_whole(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_damage_on_all_members_is_repaired() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    fill(&cluster).await;
    for (before, files) in [LOG, HISTORY].into_iter().enumerate() {
        if files == HISTORY {
            write_files(&cluster);
        }
        for name in &cluster.names() {
            cluster.kill(name);
        }
        for (member, name) in cluster.names().iter().zip(NAMES) {
            flip(&cluster.data(member), files, &value(name));
            // So no member runs, from which another one could have a snapshot.
            std::fs::write(cluster.data(member).join("member/snap/urd/tree/repair.check"), "")
                .expect("write");
        }
        for name in &cluster.names() {
            cluster.launch(name);
        }
        for name in &cluster.names() {
            await_repairs(&cluster, name, before + 1);
        }
        assert_whole(&mut cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_log_gives_no_majority_to_one_that_lags() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let [lagging, hurt, whole] = &cluster.names()[..] else { panic!("three members") };
    cluster.kill(lagging);
    let mut client = cluster.client(&cluster.wait_for_leader_but(lagging).await).await;
    for name in NAMES {
        client.put(put_request(name, &value(name))).await.expect("put");
    }
    wait_for("the file of members", SETTLE_TIMEOUT, || {
        std::fs::metadata(cluster.data(hurt).join("member/snap/urd/members")).ok()
    });
    for name in [hurt, whole] {
        cluster.kill(name);
    }
    remove_segments(&cluster.data(hurt));
    for name in [lagging, hurt] {
        cluster.launch(name);
    }
    assert_logged("Acknowledged writes may be missing here", || cluster.log(hurt));
    assert!(!cluster.is_healthy(lagging) && !cluster.is_healthy(hurt));
    cluster.launch(whole);
    assert_whole(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_builds_its_index_anew_and_asks_for_a_backup_of_a_value() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 1, &[]);
    fill(&cluster).await;
    write_files(&cluster);
    let name = cluster.names().remove(0);
    let data = cluster.data(&name);
    flip(&data, INDEX, b"third");
    assert!(!urdctl(&cluster, &name, &["scrub"]).0);
    await_repairs(&cluster, &name, 1);
    assert_whole(&mut cluster).await;

    let path = flip(&data, HISTORY, &value("second"));
    assert!(!urdctl(&cluster, &name, &["scrub"]).0);
    assert!(!cluster.is_healthy(&name));
    assert!(urdctl(&cluster, &name, &["get", "first"]).1.contains("the first value"), "it goes on");
    assert!(!urdctl(&cluster, &name, &["get", "second", "--command-timeout=1s"]).0);
    cluster.wait_exit(&name);
    let log = cluster.log(&name);
    let last = log.lines().last().unwrap_or_default();
    assert!(
        last.contains(&*path.to_string_lossy()) && last.contains("restore the newest backup"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_member_replaces_its_former_self() {
    if only_urd(REASON) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &["--auto-rejoin"]);
    fill(&cluster).await;
    let [wiped, down, _] = &cluster.names()[..] else { panic!("three members") };
    let id = async |cluster: &Cluster| {
        cluster.status(wiped).await.and_then(|it| it.header).map(|it| it.member_id)
    };
    for is_other_down in [false, true] {
        let former = id(&cluster).await.expect("it runs");
        cluster.kill(wiped);
        if is_other_down {
            cluster.kill(down);
        }
        std::fs::remove_dir_all(cluster.data(wiped)).expect("remove");
        cluster.launch(wiped);
        if is_other_down {
            assert_logged("cannot replace the former member yet", || cluster.log(wiped));
            cluster.launch(down);
        }
        wait_until("three voters", SETTLE_TIMEOUT, || {
            let list = urdctl(&cluster, wiped, &["member", "list"]).1;
            list.lines().count() == 3 && list.lines().all(|it| it.ends_with("false"))
        });
        assert_whole(&mut cluster).await;
        assert_ne!(id(&cluster).await, Some(former));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_member_with_the_highest_priority_leads() {
    if only_urd("etcd has no priorities") {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let [low, middle, high] = &cluster.names()[..] else { panic!("three members") };
    for (name, priority) in [(high, 7), (middle, 2), (low, 0)] {
        cluster.stop(name);
        cluster.launch_with(name, &[&format!("--leader-priority={priority}")]);
        cluster.wait_until_healthy(name);
    }
    let leads = async |cluster: &Cluster, name: &String| {
        let give_up = std::time::Instant::now() + SETTLE_TIMEOUT;
        while cluster.leader().await.as_ref() != Some(name) {
            assert!(std::time::Instant::now() < give_up, "{name} does not lead");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    leads(&cluster, high).await;
    cluster.kill(high);
    leads(&cluster, middle).await;
    cluster.launch_with(high, &["--leader-priority=7"]);
    leads(&cluster, high).await;
}
