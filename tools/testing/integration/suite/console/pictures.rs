//! Takes the pictures of `docs/operating/monitoring.md`: three members with the keys of a Kubernetes cluster,
//! under load. They are only written to `docs/images` if `URD_UPDATE_PICTURES` is set.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use urd_tools::process::Child;

use super::browser::{Browser, installed};
use super::objects::{POD, pod};
use super::{put, put_all};
use crate::harness::{Cluster, Program, built};

const KINDS: &[&str] =
    &["configmaps", "deployments", "events", "pods", "secrets", "services/specs"];
const NAMESPACES: &[&str] =
    &["billing", "checkout", "default", "identity", "kube-system", "search"];
const OBJECTS: usize = 100_000;
const OBJECTS_PER_REQUEST: usize = 100;
/// Longer than the plots show at first.
const LOAD: Duration = Duration::from_secs(75);
/// Larger pictures would make the repository heavy.
const PICTURE_BYTES_MAX: usize = 100_000;

mod long {
    #[test]
    #[ignore = "needs chromium, and takes minutes"]
    fn pictures() {
        super::take_pictures();
    }
}

fn take_pictures() {
    let Some(program) = installed() else { return };
    let cluster = Cluster::start(Program::Subject, 3, &["--enable-console"]);
    let endpoints = cluster.endpoints();
    let endpoint = endpoints.first().expect("there are three");
    fill(endpoint);
    let mut load = Command::new(built("benchmark"));
    load.args([
        "--endpoints",
        &endpoints.join(","),
        "--conns=6",
        "--clients=24",
        "kubernetes",
        "--rate=800",
    ]);
    load.args([
        "--prefix=/registry/pods/default/",
        "--event-prefix=/registry/events/default/",
        "--objects=500",
    ]);
    load.arg(format!("--duration={}s", (LOAD * 3).as_secs()));
    let _load = Child::spawn(&mut load).expect("start the load");
    let browser = Browser::start(program);
    let page = format!("http://{endpoint}/console");
    browser.look(1280, 1200, false);
    browser.open(&page);
    browser.wait_for_text("All 3 members are healthy");
    std::thread::sleep(LOAD);
    save(&browser, "overview-light");
    browser.look(1280, 1200, true);
    save(&browser, "overview-dark");
    browser.look(360, 760, true);
    save(&browser, "overview-phone");
    browser.look(1280, 1200, false);
    browser.open(&format!("{page}#/key/{POD}"));
    browser.click("Show older versions");
    browser.wait("Boolean(document.querySelector('summary'))");
    browser.value("document.querySelector('summary').click()");
    browser.wait_for_text("From revision");
    save(&browser, "key-light");
}

fn fill(endpoint: &str) {
    for begin in (0..OBJECTS).step_by(OBJECTS_PER_REQUEST) {
        let object = |number: usize| {
            let kind = KINDS[number % KINDS.len()];
            let namespace = NAMESPACES[number / KINDS.len() % NAMESPACES.len()];
            let name = format!("object-{number:06}");
            let value = json!({"metadata": {"name": name, "namespace": namespace}});
            (format!("/registry/{kind}/{namespace}/{name}"), value.to_string())
        };
        let objects: Vec<_> = (begin..begin + OBJECTS_PER_REQUEST).map(object).collect();
        put_all(endpoint, &objects);
    }
    for (image, phase) in
        [("cart:1.4", "Pending"), ("cart:1.4", "Running"), ("cart:1.5", "Running")]
    {
        put(endpoint, POD, pod(image, phase));
    }
}

fn save(browser: &Browser, name: &str) {
    // The page draws the new size or colours.
    browser.value("new Promise((resolve) => setTimeout(resolve, 500))");
    let picture = browser.picture();
    assert!(picture.len() < PICTURE_BYTES_MAX, "{name} has {} bytes", picture.len());
    if std::env::var_os("URD_UPDATE_PICTURES").is_none() {
        return;
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/images");
    std::fs::create_dir_all(&directory).expect("create docs/images");
    std::fs::write(directory.join(format!("console-{name}.webp")), picture)
        .expect("write a picture");
}
