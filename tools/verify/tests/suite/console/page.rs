//! The page in headless Chromium. One browser and one member serve all steps, since both take long to start.

use serde_json::{Value, json};

use super::browser::{Browser, installed};
use super::{call, enable_authentication, put, put_all, start};
use crate::harness::only_urd;

/// A key and a value that would run a script if the page turned text into HTML.
const HOSTILE: &str = "<img src=x onerror=\"window.broken = true\">";

#[test]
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

    browser.open(&page);
    overview(&browser, &endpoint);
    browse(&browser, &page);
    edit(&browser, &endpoint, &page);
    watch(&browser, &endpoint, &page);
    phone(&browser, &page);
    assert_eq!(browser.errors(), Vec::<String>::new());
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
    browser.click("/many/");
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
}

fn watch(browser: &Browser, endpoint: &str, page: &str) {
    browser.open(&format!("{page}#/watch//app/"));
    browser.wait_for_text("Live");
    put(endpoint, "/many/000", "not watched");
    put(endpoint, &format!("/app/{HOSTILE}"), "again");
    browser.wait("document.querySelectorAll('.events li').length === 1");
    browser.wait_for_text("again");
}

fn phone(browser: &Browser, page: &str) {
    browser.look((360, 740), true);
    for place in ["", "#/keys/", "#/key//app/config", "#/watch/"] {
        browser.open(&format!("{page}{place}"));
        browser.wait("document.querySelector('main').innerText.length > 20");
        let wide = browser.value("document.documentElement.scrollWidth");
        assert_eq!(wide, 360, "{place:?} needs no scrolling to the side");
    }
    browser.look((1280, 800), false);
}

fn login(browser: &Browser, endpoint: &str, page: &str) {
    enable_authentication(endpoint);
    browser.open("about:blank");
    browser.open(page);
    browser.wait_for_text("Log in to see the cluster");
    browser.fill("[name=username]", "alice");
    browser.fill("[name=password]", "wrong");
    browser.press("Enter");
    browser.wait_for_text("Name or password is wrong.");
    browser.fill("[name=password]", "secret");
    browser.press("Enter");
    browser.wait_for_text("The member is healthy");
    browser.value("location.hash = '#/keys/'");
    browser.wait_for_text("You have no permission for these keys.");
    browser.value("location.hash = '#/key//app/config'");
    browser.wait_for_text("\"level\": \"debug\"");
    browser.click("Log out");
    browser.wait("!document.body.innerText.includes('debug')");
    let token = json!({"name": "root", "password": "secret"});
    let token = call(endpoint, "auth/authenticate", "", &token)["token"].clone();
    call(endpoint, "auth/disable", token.as_str().unwrap_or_default(), &json!({}));
}
