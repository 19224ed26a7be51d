//! The overview of a cluster in trouble: backups, scrubs, a repair, a standby, and a lost majority.

use std::process::Command;

use super::browser::{Browser, installed};
use super::{enable_authentication, put, start};
use crate::harness::{Cluster, Program, built, only_urd, scratch_directory, store_files};

/// Waits until the overview's tile with this title has a text.
fn wait_for_tile(browser: &Browser, title: &str, text: &str) {
    let has = format!("innerText.startsWith({title:?}) && innerText.includes({text:?})");
    let tiles = "[...document.querySelectorAll('.upkeep section')]";
    browser.wait(&format!("{tiles}.some(({{innerText}}) => {has})"));
}

fn urdctl(endpoint: &str, command: &str) {
    let mut urdctl = Command::new(built("urdctl"));
    urdctl.args(["--endpoints", endpoint, "--command-timeout=60s", command]);
    let output = urdctl.output().expect("run urdctl");
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs chromium"]
fn the_overview_shows_upkeep_and_a_lost_majority() {
    if only_urd("etcd has no console") {
        return;
    }
    let Some(program) = installed() else { return };
    let mut cluster = Cluster::start(Program::Subject, 3, &["--enable-console"]);
    let [own, second, third] = <[String; 3]>::try_from(cluster.names()).expect("there are three");
    let endpoint = cluster.endpoint(&own);
    let browser = Browser::start(program);
    let page = format!("http://{endpoint}/console");
    put(&endpoint, "/app/a", "1");
    standby(&browser, &endpoint);

    browser.open(&page);
    browser.wait_for_text("All 3 members are healthy");
    wait_for_tile(&browser, "Newest backup", "No archive");
    wait_for_tile(&browser, "Repair", "None needed");
    urdctl(&endpoint, "scrub");
    wait_for_tile(&browser, "Scrub", &format!("None yet on {second}, {third}"));

    // Another member than the console's loses a file, and gets an archive.
    urdctl(&cluster.endpoint(&second), "defrag");
    cluster.stop(&second);
    let (file, _) = store_files(&cluster.data(&second), ".history").pop().expect("there is a file");
    std::fs::remove_file(file).expect("remove a file");
    let archive = scratch_directory();
    cluster.launch_with(&second, &[&format!("--archive-dir={}", archive.path().display())]);
    cluster.wait_until_healthy(&second);
    wait_for_tile(&browser, "Repair", &format!("The files of {second} were repaired."));
    wait_for_tile(&browser, "Newest backup", "revision 2");

    cluster.kill(&second);
    browser.wait_for_text(&format!("{second} is down or cut off"));
    browser.wait("[...document.querySelectorAll('.problems code')].some((it) => it.textContent.startsWith('urdctl member remove '))");
    put(&endpoint, "/busy/a", "x".repeat(100_000));
    browser.wait("document.querySelector('.ranking a')?.textContent === '/busy/'");
    browser.open(&format!("{page}#/watch//app/"));
    browser.wait_for_text("Live");
    cluster.kill(&third);
    browser.wait_for_text("Interrupted.");
    cluster.launch(&third);
    cluster.wait_until_healthy(&third);
    put(&cluster.endpoint(&third), "/app/a", "meanwhile");
    browser.wait_for_text("meanwhile");
    browser.click("/app/a");
    browser.wait_for_text("version 2");
    cluster.kill(&third);
    browser.wait_for_text("This key may have changed");
    browser.wait_for_text("The majority is lost");
    browser.wait_for_text(&format!("Start the missing members ({second}, {third})"));
    browser.click("Leases");
    browser.wait_for_text("Only 1 of 3 voting members is connected here");
    assert_eq!(browser.value("document.title"), "The majority is lost · Urd");
    cluster.launch(&third);
    browser.wait("document.getElementById('banner').hidden");

    // Nobody can log in without a leader, so a guest must see the reason.
    cluster.wait_until_healthy(&third);
    enable_authentication(&endpoint);
    cluster.kill(&third);
    browser.click("Overview");
    browser.wait_for_text("Start the missing members or repair the network.");
}

fn standby(browser: &Browser, source: &str) {
    let standby = start(&[&format!("--migrate-from=http://{source}")]);
    browser.open(&format!("http://{}/console", standby.endpoint()));
    wait_for_tile(browser, "Migration", "Revision 2 of 2, caught up");
}
