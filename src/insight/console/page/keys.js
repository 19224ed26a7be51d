// The browser of keys: prefixes as folders, a page at a time, beside the chosen key.

import { to } from "./address.js";
import { call, prefixEnd, prefixRange, readKv } from "./api.js";
import { encode, name, text } from "./bytes.js";
import { button, h, say } from "./dom.js";
import { creator } from "./edit.js";
import { explain } from "./failure.js";
import { number, plural } from "./format.js";
import { openKey } from "./key.js";
import { allowed, mayWrite } from "./permissions.js";
import { search } from "./search.js";
import { follow } from "./session.js";

const PAGE_ENTRIES = 100;
const REQUEST_KEYS = 100;

/** The folder that a key or a folder is in: everything up to the last slash before its name. */
function parent(key) {
  const slash = key.lastIndexOf("/", key.length - 2);
  return slash <= 0 ? "" : key.slice(0, slash + 1);
}

/** The subfolder of `prefix` that has `key`. `null` if `key` is directly in `prefix`. A leading slash is part of a name. */
function folderOf(key, prefix) {
  const slash = key.indexOf("/", prefix.length + (key[prefix.length] === "/" ? 1 : 0));
  return slash < 0 ? null : key.slice(0, slash + 1);
}

/** Yields the entries below `prefix`. It jumps over the keys in a folder, so that a folder of a million keys costs one request.
 * All requests read the revision of the first one, which this member has, so the others need no leader.
 * `ontotal` gets the number of all keys below `prefix`. */
async function* entries(prefix, ontotal) {
  const end = prefixEnd(prefix);
  let from = prefix || "\0";
  let last = null;
  let pinned = {};
  for (;;) {
    const request = { key: btoa(from), range_end: btoa(end), limit: REQUEST_KEYS, keys_only: true };
    const {
      header,
      kvs = [],
      more,
      count = 0,
    } = await call("kv/range", { ...request, ...pinned }).catch((error) => {
      if (!error.isCompacted) throw error;
      return call("kv/range", request);
    });
    if (!pinned.revision) ontotal(Number(count));
    pinned = { revision: header.revision, serializable: true };
    for (const kv of kvs.map(readKv)) {
      const folder = folderOf(kv.key, prefix);
      if (folder == null) yield { kv, key: kv.key };
      else if (folder !== last) yield { folder: true, key: folder };
      last = folder;
      from = kv.key + "\0";
    }
    if (!more) return;
    if (last != null) from = prefixEnd(last);
    if (end !== "\0" && from >= end) return;
  }
}

/** Counts the keys in folders with one request. `folders` has pairs of a prefix and the element that shows its count. */
async function showCounts(folders) {
  const success = folders.map(([folder]) => ({
    request_range: { ...prefixRange(folder), count_only: true, serializable: true },
  }));
  // Ignore errors, such as more folders than --max-txn-ops allows: the folder list is useful without counts.
  const { responses = [] } = await call("kv/txn", { success }).catch(() => ({}));
  responses.forEach(({ response_range: range }, index) =>
    say(folders[index][1], plural(Number(range.count ?? 0), "key")),
  );
}

/** The breadcrumb links from "All keys" down to `prefix`. */
function path(prefix) {
  const links = [h("a", { href: to("keys") }, "All keys")];
  for (let at = prefix; at; at = parent(at)) {
    links.splice(1, 0, h("a", { href: to("keys", at) }, name(at.slice(parent(at).length))));
  }
  links.at(-1).setAttribute("aria-current", "true");
  return links;
}

function item(entry, prefix) {
  // Show the key from the prefix's last slash on, since a typed prefix may end in the middle of a name.
  const shown = name(entry.key.slice(prefix.lastIndexOf("/") + 1)) || name(entry.key);
  const note = h("span", { class: "note" }, entry.folder ? "" : `version ${number(entry.kv.version)}`);
  const href = to(entry.folder ? "keys" : "key", entry.key);
  const link = h(
    "a",
    { href, class: entry.folder ? "folder" : "leaf", "data-key": entry.key },
    h("span", {}, shown),
    note,
  );
  return { element: h("li", {}, link), note };
}

/** A paged list of the keys and folders directly below `prefix`. Calls `onshown` after adding each of them. */
function listing(prefix, onshown) {
  const items = h("ul", { class: "entries" });
  const end = h("div", { class: "end" });
  const total = h("p", { class: "muted total" });
  const found = entries(prefix, (count) => say(total, count ? `${plural(count, "key")} in total` : ""));
  const ended = new AbortController();

  async function more() {
    end.replaceChildren(h("p", { class: "muted" }, "Reading …"));
    const folders = [];
    try {
      let next = {};
      for (let shown = 0; shown < PAGE_ENTRIES && !(next = await found.next()).done; shown += 1) {
        if (ended.signal.aborted) return;
        const { element, note } = item(next.value, prefix);
        items.append(element);
        onshown();
        if (next.value.folder) folders.push([next.value.key, note]);
      }
      const { length } = items.children;
      const rest = button("Show more", more);
      const none = h("p", { class: "muted" }, prefix ? "No keys have this prefix." : "There are no keys yet.");
      end.replaceChildren(...(next.done ? (length ? [] : [none]) : [rest]));
      if (folders.length) showCounts(folders);
    } catch (error) {
      end.replaceChildren(
        explain(error, () => onfailure()),
        error.code === 7 ? allowed() : "",
      );
    }
  }
  let onfailure = more;
  return {
    prefix,
    wanted: "",
    element: h("div", {}, total, items, end),
    begin: (restart) => {
      // A retry must restart the whole listing: the `entries` generator cannot continue after it has thrown.
      onfailure = restart;
      more();
    },
    close: () => ended.abort(),
  };
}

/** Whether typed text opens as a key, not as a prefix: the key exists, and is not also a folder with other keys. */
async function isWholeKey(key) {
  const count = (range) =>
    call("kv/range", { ...range, count_only: true }).then(
      (response) => Number(response.count ?? 0),
      () => 0,
    );
  if (!key || !(await count({ key: btoa(key) }))) return false;
  return !key.endsWith("/") || (await count(prefixRange(key))) <= 1;
}

const field = (label, more) =>
  h("input", { "aria-label": label, placeholder: label, spellcheck: "false", autocapitalize: "none", ...more });

export function open(content, place) {
  const trail = h("nav", { class: "path", "aria-label": "Path" });
  const typed = field("Key or prefix");
  const go = async (event) => {
    event.preventDefault();
    const [key, from] = [encode(typed.value), location.hash];
    const page = (await isWholeKey(key)) ? "key" : "keys";
    if (location.hash === from) location.hash = to(page, key);
  };
  const sought = field("Search in the names below", { type: "search" });
  const find = (event) => {
    event.preventDefault();
    const address = to("keys", shown.prefix, encode(sought.value));
    if (location.hash === address) showList(shown.prefix, shown.wanted);
    else location.hash = address;
  };
  const creation = button("New key", create, { hidden: true });
  const unfollow = follow(async () => (creation.hidden = !(await mayWrite())));
  const list = h("div");
  const finder = h("form", { class: "go find", role: "search", onsubmit: find }, sought, h("button", {}, "Search"));
  const detail = h("div", { class: "detail" });
  const browser = h("div", { class: "browser" }, h("div", { class: "list" }, finder, list), detail);
  content.append(
    h("h1", { class: "hidden" }, "Keys"),
    h(
      "div",
      { class: "tools" },
      trail,
      h("form", { class: "go", onsubmit: go }, typed, h("button", {}, "Open")),
      creation,
    ),
    browser,
  );
  let shown = null;
  let chosen = null;

  function mark() {
    list.querySelectorAll("a").forEach((link) => {
      if (link.dataset.key === chosen?.key) link.setAttribute("aria-current", "true");
      else link.removeAttribute("aria-current");
    });
  }

  function showList(prefix, wanted = "") {
    shown?.close();
    shown = wanted ? search(prefix, wanted, mark) : listing(prefix, mark);
    sought.value = text(wanted) ?? "";
    list.replaceChildren(shown.element);
    trail.replaceChildren(...path(prefix));
    shown.begin(() => showList(prefix, wanted));
  }

  function showDetail(view) {
    chosen?.close();
    chosen = view;
    browser.classList.toggle("chosen", Boolean(view));
    mark();
  }

  function create() {
    detail.replaceChildren();
    showDetail({ close() {} });
    creator(detail, shown.prefix, (key) => {
      showList(shown.prefix);
      location.hash = to("key", key);
    });
  }

  function move({ page, key, wanted }) {
    const isKey = page === "key";
    const isListed = () =>
      shown.wanted
        ? [...list.querySelectorAll("a")].some((link) => link.dataset.key === key)
        : key.startsWith(shown.prefix) && folderOf(key, shown.prefix) == null;
    const fits = shown && (isKey ? isListed() : shown.prefix === key && shown.wanted === wanted);
    if (!fits) showList(isKey ? parent(key) : key, isKey ? "" : wanted);
    detail.replaceChildren();
    showDetail(isKey ? { key, ...openKey(detail, key) } : null);
    typed.value = text(key) ?? "";
    // On narrow screens the opened key hides the key list, which had the focus. So focus the key's title.
    if (isKey && list.offsetParent === null) detail.querySelector("h2").focus();
    if (!isKey) {
      detail.append(h("p", { class: "muted hint" }, "Choose a key to see its value and its history."));
    }
  }

  move(place);
  return {
    move,
    close: () => {
      unfollow();
      shown.close();
      chosen?.close();
    },
  };
}
