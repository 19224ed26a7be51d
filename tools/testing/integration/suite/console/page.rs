//! The page in headless Chromium. One browser and one member serve all steps, since both take long
//! to start.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::browser::{Browser, installed};
use super::objects::{self, POD};
use super::{TIMEOUT, call, enable_authentication, get_json, grant, put, put_all, start, token};
use crate::harness::{only_urd, wait_for};

/// A key and a value that would run a script if the page turned text into HTML.
pub(super) const HOSTILE: &str = "<img src=x onerror=\"window.broken = true\">";

#[test]
#[ignore = "needs chromium"]
fn people_can_use_the_console() {
    if only_urd("etcd has no console") {
        return;
    }
    let Some(program) = installed() else { return };
    let server = start(&[]);
    let endpoint = server.endpoint();
    let browser = Browser::start(program);
    let page = format!("http://{endpoint}/console");
    put(&endpoint, "/app/config", r#"{"level":"info"}"#);
    put(&endpoint, &format!("/app/{HOSTILE}"), HOSTILE);
    let many: Vec<_> = (0..250).map(|number| (format!("/many/{number:03}"), "x".into())).collect();
    many.chunks(125).for_each(|some| put_all(&endpoint, some));

    browser.look(1280, 800, false);
    browser.open(&page);
    overview(&browser, &endpoint);
    browse(&browser, &page);
    edit(&browser, &endpoint, &page);
    watch(&browser, &endpoint, &page);
    search(&browser, &page);
    objects::check(&browser, &endpoint, &page);
    leases(&browser, &endpoint, &page);
    conflicts(&browser, &endpoint, &page);
    phone(&browser, &page);
    past(&browser, &endpoint, &page);
    assert_eq!(browser.errors(), Vec::<String>::new());
    ended_lease(&browser, &endpoint, &page);
    assert_eq!(browser.value("window.broken"), Value::Null, "a script in a key ran");
    login(&browser, &endpoint, &page);
    drop(server);
    browser.wait_for_text("The member does not respond.");
}

fn overview(browser: &Browser, endpoint: &str) {
    browser.wait_for_text("The member is healthy");
    browser.wait_for_text("this member");
    browser.wait_for_text("I/O");
    // The plot moves: its line gets more points.
    let line = "document.querySelector('.line.calls').getAttribute('d') ?? ''";
    browser.wait(&format!("({line}).length > 0"));
    let before = browser.value(line);
    put(endpoint, "/app/other", "1");
    browser.wait(&format!("({line}) !== {before}"));
}

fn browse(browser: &Browser, page: &str) {
    browser.click("Keys");
    browser.wait_for_text("250 keys");
    browser.wait_for_text("253 keys in total");
    browser.click("/many/");
    browser.wait_for_text("250 keys in total");
    let entries = "document.querySelectorAll('.entries li').length";
    browser.wait(&format!("{entries} === 100"));
    browser.click("Show more");
    browser.wait(&format!("{entries} === 200"));
    browser.open(&format!("{page}#/keys/"));
    browser.fill("[aria-label='Key or prefix']", "/app/");
    browser.press("Enter");
    browser.click(HOSTILE);
    browser
        .wait(&format!("document.querySelector('pre.value')?.textContent === {}", json!(HOSTILE)));
    browser.click("Hex");
    browser.wait_for_text("000000  3c 69 6d 67");
}

fn edit(browser: &Browser, endpoint: &str, page: &str) {
    browser.open(&format!("{page}#/key//app/config"));
    browser.wait_for_text("\"level\": \"info\"");
    browser.click("Edit");
    browser.fill("textarea", r#"{"level":"debug"}"#);
    put(endpoint, "/app/config", r#"{"level":"warn"}"#);
    browser.click("Save");
    browser.wait_for_text("Not saved: somebody changed this key");
    browser.wait_for_text("\"level\": \"warn\"");
    browser.click("Replace it with mine");
    browser.wait_for_text("\"level\": \"debug\"");
    browser.click("Show older versions");
    browser.wait_for_text("version 2, 16 B");
    browser.wait_for_text("Created at revision");
    browser.click("Delete");
    browser.click("Delete it");
    browser.wait_for_text("Deleted at revision");
    browser.click("Put it back");
    browser.wait_for_text("version 1, 17 B");
    browser.click("Show older versions");
    browser.click("Look for versions before that");
    browser.wait_for_text("version 3, 17 B");

    browser.open(&format!("{page}#/key//app/missing"));
    browser.wait_for_text("This key does not exist.");
    browser.click("Look for older versions");
}

fn watch(browser: &Browser, endpoint: &str, page: &str) {
    browser.open(&format!("{page}#/watch//app/"));
    browser.wait_for_text("Live");
    put(endpoint, "/many/000", "not watched");
    put(endpoint, &format!("/app/{HOSTILE}"), "again");
    browser.wait("document.querySelectorAll('.events li').length === 1");
    browser.wait_for_text("again");
}

fn search(browser: &Browser, page: &str) {
    browser.open(&format!("{page}#/keys/"));
    browser.wait_for_text("253 keys in total");
    let find = |text: &str, result: &str| {
        browser.fill("[type=search]", text);
        browser.press("Enter");
        browser.wait_for_text(result);
    };
    find("ANY/", "100 found in the first 103 of 253 keys");
    browser.click("Search further");
    browser.wait_for_text("200 found in the first 203 of 253 keys");
    find("<img", "1 found in 253 keys");
    find("y/24", "10 found in 253 keys");
    browser.click("/many/249");
    browser.wait_for_text("version 1, 1 B");
    browser.wait_for_text("10 found in 253 keys");

    browser.fill("[aria-label='Key or prefix']", "/app/config");
    browser.press("Enter");
    browser.wait_for_text("\"level\": \"debug\"");
    browser.fill("[aria-label='Key or prefix']", "/many/24");
    browser.press("Enter");
    browser.wait_for_text("10 keys in total");
}

fn leases(browser: &Browser, endpoint: &str, page: &str) {
    browser.click("Leases");
    browser.wait_for_text("There are no leases.");
    grant(endpoint, i64::MAX, &["/app/lock".to_owned(), format!("/locks/{HOSTILE}")]);
    browser.open(&format!("{page}#/key//app/lock"));
    browser.click("lease");
    browser.wait_for_text("Its TTL is 1 h.");
    browser.wait_for_text(&format!("/locks/{HOSTILE}"));
    browser.click("Leases");
    browser
        .wait("/7fffffffffffffff\\s+1 h\\s+\\d+ (min|h).*\\s2\\s/.test(document.body.innerText)");
}

fn stored(endpoint: &str, key: &str) -> Value {
    call(endpoint, "kv/range", "", &json!({"key": BASE64.encode(key)}))["kvs"][0].clone()
}

/// Clicks a button with the mouse, as the `count`th click in a row, and waits until no save is
/// under way.
fn mouse_click(browser: &Browser, label: &str, count: u32) {
    let point = browser.value(&format!(
        "(() => {{
            const found = [...document.querySelectorAll('button')].find((it) => it.innerText === {});
            found.scrollIntoView({{block: 'center'}});
            const {{x, y, width, height}} = found.getBoundingClientRect();
            return [x + width / 2, y + height / 2];
        }})()",
        json!(label)
    ));
    for kind in ["mousePressed", "mouseReleased"] {
        browser.command(
            "Input.dispatchMouseEvent",
            &json!({"type": kind, "x": point[0], "y": point[1], "button": "left", "clickCount": count}),
        );
    }
    browser.wait("!document.querySelector('.editor button:disabled')");
}

/// Only a deliberate click on the button for it overwrites another person's change.
fn conflicts(browser: &Browser, endpoint: &str, page: &str) {
    const KEY: &str = "/app/lock";
    let value = || stored(endpoint, KEY)["value"].clone();
    browser.open(&format!("{page}#/key/{KEY}"));
    browser.click("Edit");
    browser.fill("textarea", "mine");
    call(endpoint, "kv/deleterange", "", &json!({"key": BASE64.encode(KEY)}));
    for count in [1, 2, 1] {
        mouse_click(browser, "Save", count);
        browser.wait_for_text("Not saved: somebody deleted this key.");
        assert_eq!(value(), Value::Null);
    }
    mouse_click(browser, "Create it again with mine", 1);
    browser.wait_for_text("version 1, 4 B");
    assert_eq!(stored(endpoint, KEY)["lease"], i64::MAX.to_string());

    browser.click("Edit");
    browser.fill("textarea", "mine again");
    put(endpoint, KEY, "theirs");
    for count in [1, 2, 1] {
        mouse_click(browser, "Save", count);
        browser.wait_for_text("Not saved: somebody changed this key");
        assert_eq!(value(), BASE64.encode("theirs"));
    }
    put(endpoint, KEY, "unseen");
    for count in [1, 2] {
        mouse_click(browser, "Replace it with mine", count);
        browser.wait_for_text("unseen");
        assert_eq!(value(), BASE64.encode("unseen"));
    }
    mouse_click(browser, "Replace it with mine", 1);
    browser.wait_for_text("version 4, 10 B");
}

/// A key whose lease has ended becomes permanent only if the user asks for that.
fn ended_lease(browser: &Browser, endpoint: &str, page: &str) {
    const KEY: &str = "/ended";
    grant(endpoint, 7, &[KEY.to_owned()]);
    browser.open(&format!("{page}#/key/{KEY}"));
    browser.click("Edit");
    browser.fill("textarea", "mine");
    call(endpoint, "lease/revoke", "", &json!({"ID": "7"}));
    browser.click("Save");
    browser.click("Create it again with mine");
    browser.wait_for_text("the key's lease has ended");
    assert_eq!(stored(endpoint, KEY), Value::Null);
    browser.click("Create it without a lease");
    browser.wait_for_text("version 1, 4 B");
}

/// A new page plots the time before it was opened.
fn past(browser: &Browser, endpoint: &str, page: &str) {
    let samples = |after: &Value| {
        get_json(endpoint, &format!("/console/status?samples={after}"), "")["samples"].take()
    };
    let first = wait_for("a sample", TIMEOUT, || samples(&json!(0)).get(0).cloned());
    assert_ne!(samples(&first[0]).get(0), Some(&first), "a sample is sent once");
    browser.open("about:blank");
    browser.open(page);
    browser.wait_for_text("The member is healthy");
    let oldest = "session.samples.last(3600)[0].time";
    let oldest = format!("import('./console/session.js').then(({{session}}) => {oldest})");
    assert_eq!(browser.value(&oldest), first[0]);
}

fn phone(browser: &Browser, page: &str) {
    browser.look(360, 740, true);
    for (place, text) in [
        ("#/", "Newest backup"),
        ("#/keys/", "in total"),
        ("#/key//app/config", "level"),
        (&format!("#/key/{POD}"), "containerPort"),
        ("#/watch/", "Live"),
        ("#/leases/", "1 lease"),
        ("#/users/", "Authentication is disabled"),
    ] {
        browser.open(&format!("{page}{place}"));
        browser.wait_for_text(text);
        let wide = browser.value("document.documentElement.scrollWidth");
        assert_eq!(wide, 360, "{place:?} needs no scrolling to the side");
    }
    browser.look(1280, 800, false);
}

fn login(browser: &Browser, endpoint: &str, page: &str) {
    enable_authentication(endpoint);
    browser.open("about:blank");
    browser.open(page);
    browser.wait_for_text("Log in to see the cluster");
    browser.fill("[name=username]", "alice");
    browser.fill("[name=password]", "wrong");
    browser.press("Enter");
    browser.wait_for_text("The user name or password is wrong.");
    browser.fill("[name=password]", "secret");
    browser.press("Enter");
    browser.wait_for_text("The member is healthy");
    browser.value("location.hash = '#/keys/'");
    browser.wait_for_text("keys that you may read");
    browser.value("location.hash = '#/keys//many/'");
    browser.wait_for_text("You have no permission for these keys.");
    browser.value("location.hash = '#/key//app/config'");
    browser.wait_for_text("\"level\": \"debug\"");
    reader(browser, endpoint);
    browser.click("Log out");
    browser.wait("!document.body.innerText.includes('debug')");
    browser.click("Users");
    browser.fill("[name=username]", "root");
    browser.fill("[name=password]", "secret");
    browser.press("Enter");
    for text in ["2 users", "alice\tapp", "read and write all keys"] {
        browser.wait_for_text(text);
    }
    call(endpoint, "auth/disable", &token(endpoint, "root"), &json!({}));
}

/// The page offers `alice` only the changes that her roles allow.
fn reader(browser: &Browser, endpoint: &str) {
    let offers = || {
        let buttons =
            "[...document.querySelectorAll('button')].filter((it) => it.checkVisibility())";
        browser.value(&format!("{buttons}.some((it) => /Edit|Delete|New key/.test(it.innerText))"))
    };
    browser.wait_for_text("Read only");
    assert_eq!(offers(), false);
    browser.click("Leases");
    browser.wait_for_text("Only a user with the role root sees all leases.");
    browser.click("Users");
    browser.wait_for_text("read keys that begin with /app/");
    browser.wait_for_text("1 user");

    let permission = json!({"permType": "READWRITE", "key": BASE64.encode("/app/config")});
    let request = json!({"name": "app", "perm": permission});
    call(endpoint, "auth/role/grant", &token(endpoint, "root"), &request);
    browser.value("location.hash = '#/key//app/other'");
    browser.wait_for_text("New key");
    browser.wait_for_text("Read only");
    browser.click("config");
    browser.click("Edit");
    browser.fill("textarea", r#"{"level":"debugging"}"#);

    // A new password ends her token. The edit is saved after her next login.
    let request = json!({"name": "alice", "password": "other"});
    call(endpoint, "auth/user/changepw", &token(endpoint, "root"), &request);
    browser.click("Save");
    browser.fill("[name=username]", "alice");
    browser.fill("[name=password]", "other");
    browser.press("Enter");
    browser.wait_for_text("\"level\": \"debugging\"");
}
