//! Kubernetes' objects on the page: their fields, their differences, and values that are damaged or
//! hostile.

use prost::encoding::encode_varint;
use serde_json::json;

use super::browser::Browser;
use super::page::HOSTILE;
use super::put;

pub(super) const POD: &str = "/registry/pods/shop/cart-0";

/// A protobuf field with a length.
fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3 | 2, &mut bytes);
    encode_varint(content.as_ref().len() as u64, &mut bytes);
    bytes.extend(content.as_ref());
    bytes
}

fn varint(number: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3, &mut bytes);
    encode_varint(value, &mut bytes);
    bytes
}

/// An object as an API server stores it.
fn stored(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let kind = [field(1, api_version), field(2, kind)].concat();
    [b"k8s\0".to_vec(), field(1, kind), field(2, object), field(3, ""), field(4, "")].concat()
}

fn metadata(name: &str) -> Vec<u8> {
    let label = |name, value| field(11, [field(1, name), field(2, value)].concat());
    let names = [field(1, name), field(2, ""), field(3, "shop")].concat();
    let created = field(8, varint(1, 1_700_000_000));
    let owner = field(13, [field(1, "StatefulSet"), field(3, "cart")].concat());
    let manager = field(17, field(1, "kubelet"));
    field(1, [names, created, label("app", "cart"), label("tier", "web"), owner, manager].concat())
}

pub(super) fn pod(image: &str, phase: &str) -> Vec<u8> {
    let limit = field(1, [field(1, "memory"), field(2, field(1, "256Mi"))].concat());
    let port = field(6, [varint(2, 0), varint(3, 8080)].concat());
    let container = [field(1, "cart"), field(2, image), port, field(8, limit)].concat();
    let spec = field(2, [field(2, container), field(10, "node-7")].concat());
    stored("v1", "Pod", &[metadata("cart-0"), spec, field(3, field(1, phase))].concat())
}

pub(super) fn check(browser: &Browser, endpoint: &str, page: &str) {
    let show = |name: &str, value: &[u8]| {
        put(endpoint, &format!("/registry/others/{name}"), value);
        browser.open(&format!("{page}#/key//registry/others/{name}"));
        browser.wait(&format!("document.querySelector('h2.key').innerText.endsWith('/{name}')"));
    };
    fields_and_differences(browser, endpoint, page);

    let spec = field(2, [varint(1, u64::MAX), field(2, "a"), field(2, "b")].concat());
    show("unknown", &stored("example.com/v1", "Pod", &[metadata(HOSTILE), spec].concat()));
    browser.wait_for_text(&format!("Pod {HOSTILE}"));
    browser.wait_for_text("#2:\n  #1: -1\n  #2:\n    - a\n    - b");
    let metadata = json!({"name": "nightly", "labels": {"a": HOSTILE}, "ownerReferences": [null]});
    let custom = json!({"apiVersion": "example.com/v1", "kind": "Backup", "metadata": metadata});
    show("custom", custom.to_string().as_bytes());
    browser.wait_for_text("Backup nightly");
    browser.wait_for_text(&format!("a={HOSTILE}"));
    show("encrypted", b"k8s:enc:aescbc:v1:key1:\x00\xff");
    browser.wait_for_text("encrypted it with aescbc v1 and \"key1\"");

    let data = field(2, [field(1, "password"), field(2, "sesame")].concat());
    show("secret", &stored("v1", "Secret", &[self::metadata("login"), data].concat()));
    browser.wait_for_text("Secret login");
    assert_eq!(browser.value("document.body.textContent.includes('sesame')"), false);
    browser.click("Show the Secret's values");
    browser.wait_for_text("password: sesame");

    show("cut", &pod("cart:1", "Running")[..40]);
    browser.wait_for_text("000000  6b 38 73 00");
    show("wide", &stored("v1", "Pod", &[8, 1].repeat(150_000)));
    browser.wait_for_text("too many to show");
    let deep = (0..3000).fold(Vec::new(), |inner, _| field(2, inner));
    show("deep", &stored("v1", "Deep", &deep));
    browser.wait_for_text("#2: !!binary ");
    show("nested", ["[".repeat(60_000), "]".repeat(60_000)].concat().as_bytes());
    browser.wait_for_text("[[[[[[[[");
}

fn fields_and_differences(browser: &Browser, endpoint: &str, page: &str) {
    for (image, phase) in [("cart:1", "Pending"), ("cart:1", "Running"), ("cart:2", "Running")] {
        put(endpoint, POD, pod(image, phase));
    }
    browser.open(&format!("{page}#/key/{POD}"));
    for text in [
        "Pod cart-0",
        "StatefulSet cart",
        "tier=web",
        "  name: cart-0\n  namespace: shop\n  creationTimestamp: 2023-11-14T22:13:20Z\n",
        "      ports:\n        - containerPort: 8080\n",
        "        limits:\n          memory: 256Mi\n  nodeName: node-7\n",
    ] {
        browser.wait_for_text(text);
    }
    assert_eq!(browser.value("document.body.innerText.includes('kubelet')"), false);
    browser.click("With managedFields");
    browser.wait_for_text("- manager: kubelet");

    browser.click("Show older versions");
    browser.wait_for_text("Created at revision");
    browser.value("[...document.querySelectorAll('summary')].at(-1).click()");
    let wait_for_changes = |lines: &[&str]| {
        let changed = "[...document.querySelectorAll('.removed, .added')]";
        let changed =
            format!("{changed}.map((line) => line.textContent.replace(/\\s+/g, ' ').trim())");
        browser.wait(&format!("{changed}.join() === {}", json!(lines.join(","))));
    };
    let phase = ["- phase: Pending", "+ phase: Running"];
    wait_for_changes(&phase);
    let choice = "document.querySelector('select')";
    browser
        .value(&format!("{choice}.selectedIndex = 0, {choice}.dispatchEvent(new Event('change'))"));
    wait_for_changes(&[["- image: cart:1", "+ image: cart:2"], phase].concat());
}
