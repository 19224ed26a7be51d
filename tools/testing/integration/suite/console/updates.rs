//! What the page shows stays true, and what the user types is kept.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use super::browser::{Browser, installed};
use super::{call, enable_authentication, grant, put, put_all, start, token};
use crate::harness::only_urd;

#[test]
#[ignore = "needs chromium"]
fn the_console_keeps_up_with_changes() {
    if only_urd("etcd has no console") {
        return;
    }
    let Some(program) = installed() else { return };
    let server = start(&[]);
    let (endpoint, browser) = (server.endpoint(), Browser::start(program));
    let page = format!("http://{endpoint}/console");
    browser.look(1280, 800, false);
    for step in
        [lists, overtaken_save, unsaved_text, long_lines, binary_names, many_tabs, ranges_of_roles]
    {
        step(&browser, &endpoint, &page);
    }
}

fn lists(browser: &Browser, endpoint: &str, page: &str) {
    put(endpoint, "/app/a", "1");
    put(endpoint, "/app/b", "1");
    browser.open(&format!("{page}#/key//app/a"));
    browser.wait_for_text("2 keys in total");
    browser.click("Edit");
    browser.fill("textarea", "2");
    browser.click("Save");
    browser.wait("document.querySelector('.entries').innerText.includes('version 2')");
    browser.click("Delete");
    browser.click("Delete it");
    browser.wait_for_text("1 key in total");
    browser.wait("document.querySelectorAll('.entries li').length === 1");
    put(endpoint, "/app/a", "last");
    call(endpoint, "kv/deleterange", "", &json!({"key": BASE64.encode("/app/a")}));
    browser.wait_for_text("Deleted at revision 7.");
    browser.click("Put it back");
    browser.wait_for_text("last");
    browser.wait_for_text("2 keys in total");
    browser.wait("document.querySelectorAll('.entries li').length === 2");

    browser.click("Leases");
    browser.wait_for_text("There are no leases.");
    grant(endpoint, 7, &[]);
    browser.wait_for_text("0000000000000007");
    call(endpoint, "lease/revoke", "", &json!({"ID": "7"}));
    browser.wait_for_text("There are no leases.");
}

/// Another client writes while the response to the read after a save is on its way.
fn overtaken_save(browser: &Browser, endpoint: &str, page: &str) {
    browser.open(&format!("{page}#/key//app/b"));
    browser.click("Edit");
    browser.fill("textarea", "mine");
    browser.value(
        "window.plain = fetch, window.fetch = (path, options) => plain(path, options).then((response) =>
            path === 'v3/kv/range' ? new Promise((go) => (window.release = () => go(response))) : response), null",
    );
    browser.click("Save");
    browser.wait("Boolean(window.release)");
    put(endpoint, "/app/b", "theirs");
    browser.wait("document.querySelector('.entries').innerText.includes('version 3')");
    browser.value("window.fetch = plain, release()");
    browser.wait("document.querySelector('pre.value')?.textContent === 'theirs'");
}

fn unsaved_text(browser: &Browser, endpoint: &str, page: &str) {
    put(endpoint, "/app/a", "first");
    browser.open(&format!("{page}#/key//app/b"));
    browser.click("Edit");
    browser.fill("textarea", "typed");
    browser.value("window.asked = 0, window.confirm = () => ++asked > 2, null");
    for (count, other) in [(1, "a"), (2, "New key")] {
        browser.click(other);
        browser.wait(&format!("asked === {count} && location.hash === '#/key//app/b'"));
        assert_eq!(browser.value("document.querySelector('textarea').value"), "typed");
    }
    browser.click("a");
    browser.wait_for_text("first");
}

fn long_lines(browser: &Browser, endpoint: &str, page: &str) {
    let filler = "word ".repeat(3000);
    put(endpoint, "/long", format!("{filler}old {filler}low {filler}\n{filler}x"));
    put(endpoint, "/long", format!("more\n{filler}new {filler}high {filler}\n{filler}y"));
    browser.open(&format!("{page}#/key//long"));
    browser.click("Show older versions");
    browser.wait("Boolean(document.querySelector('.versions details'))");
    browser.value("document.querySelector('.versions details').open = true");
    let marked = "[...document.querySelectorAll('.changes mark')].map((it) => it.textContent)";
    browser.wait(&format!("{marked}.join() === 'old,low,x,more,new,high,y'"));
}

fn binary_names(browser: &Browser, endpoint: &str, page: &str) {
    let names: [(&[u8], _); 4] = [
        (b"bin\xff\0", r"bin\xff\x00"),
        (br"unit\x2dname", r"unit\x2dname"),
        (br"text\xff", r"text\x5cxff"),
        ("ü\u{85}".as_bytes(), r"ü\u{85}"),
    ];
    for (key, typed) in names {
        let request =
            json!({"key": BASE64.encode(key), "value": BASE64.encode(format!("<{typed}>"))});
        call(endpoint, "kv/put", "", &request);
        browser.open(&format!("{page}#/keys/"));
        browser.wait_for_text("Choose a key");
        browser.fill("[aria-label='Key or prefix']", typed);
        browser.press("Enter");
        browser.wait_for_text(&format!("<{typed}>"));
        assert_eq!(browser.value("document.querySelector('h2.key').textContent"), typed);
    }
}

/// Watches in one page take their connections from the same pool as those in several tabs.
fn many_tabs(browser: &Browser, endpoint: &str, page: &str) {
    browser.value(
        "import('./console/watch.js').then(({follow}) => Promise.all(Array.from({length: 8}, () =>
            follow({key: btoa('a')}, {}, new AbortController().signal, () => {}).next())))",
    );
    put(endpoint, "/app/a", "beside the tabs");
    browser.open(&format!("{page}#/key//app/a"));
    browser.wait_for_text("beside the tabs");
}

fn ranges_of_roles(browser: &Browser, endpoint: &str, page: &str) {
    let pairs: Vec<_> = (0..100).map(|nth| (format!("/n/{nth:02}"), "shown".into())).collect();
    put_all(endpoint, &pairs);
    enable_authentication(endpoint);
    for (key, end) in [("/n/10", "/n/50"), ("/n/40", "/n/60"), ("/n/99", "")] {
        let permission = json!({"key": BASE64.encode(key), "range_end": BASE64.encode(end)});
        let request = json!({"name": "app", "perm": permission});
        call(endpoint, "auth/role/grant", &token(endpoint, "root"), &request);
    }
    browser.open("about:blank");
    browser.open(&format!("{page}#/key//n/10"));
    browser.wait("document.body.innerText.split('This needs a login.').length === 3");
    assert_eq!(browser.value("document.querySelectorAll('form.login').length"), 1);
    browser.fill("[name=username]", "alice");
    browser.fill("[name=password]", "secret");
    browser.press("Enter");
    browser.wait_for_text("shown");
    browser.wait_for_text("51 keys that you may read");
    browser.wait("document.querySelectorAll('.entries li').length === 51");
    browser.fill("[type=search]", "9");
    browser.press("Enter");
    browser.wait_for_text("6 found in 51 keys");
    browser.click("All keys");
    browser.wait_for_text("53 keys that you may read");

    // A new password ends her token, and the watch resumes after her next login.
    browser.value("location.hash = '#/watch//app/'");
    browser.wait_for_text("Live");
    browser.value(
        "import('./console/session.js').then(({refresh}) => {
            window.plain = fetch;
            window.fetch = () => Promise.reject();
            return refresh();
        })",
    );
    browser.wait_for_text("Interrupted.");
    let root = token(endpoint, "root");
    call(endpoint, "auth/user/changepw", &root, &json!({"name": "alice", "password": "other"}));
    let request = json!({"key": BASE64.encode("/app/a"), "value": BASE64.encode("meanwhile")});
    call(endpoint, "kv/put", &token(endpoint, "root"), &request);
    browser.value("window.fetch = plain, null");
    browser.fill("[name=username]", "alice");
    browser.fill("[name=password]", "other");
    browser.press("Enter");
    browser.wait_for_text("meanwhile");
}
