// The browser of keys: prefixes as folders, a page at a time, beside the chosen key.

import { to } from "./address.js";
import { call, prefixEnd, prefixRange, range, readKv } from "./api.js";
import { name, spell, unspell } from "./bytes.js";
import { button, h, say } from "./dom.js";
import { creator, mayLeave } from "./edit.js";
import { explain } from "./failure.js";
import { number, plural } from "./format.js";
import { openKey } from "./key.js";
import { mayWrite, readable } from "./permissions.js";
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

/** Yields the entries below `prefix` that the user may read. It jumps over the keys in a folder, so that a folder of a million
 * keys costs one request. All requests read the revision of the first one, which this member has, so the others need no leader. */
async function* entries(prefix) {
  let [from, last, pinned] = ["", null, {}];
  for (const { key, end } of await readable(prefix)) {
    for (from = from > key ? from : key; from < end; ) {
      const request = { ...range(from, end), limit: REQUEST_KEYS, keys_only: true };
      const { header, kvs = [], more } = await call("kv/range", { ...request, ...pinned }).catch((error) => {
        if (!error.isCompacted) throw error;
        pinned = {};
        return call("kv/range", request);
      });
      if (!pinned.revision) pinned = { revision: header.revision, serializable: true };
      for (const kv of kvs.map(readKv)) {
        const folder = folderOf(kv.key, prefix);
        if (folder == null) yield { kv, key: kv.key };
        else if (folder !== last) yield { folder: true, key: folder };
        last = folder;
        from = folder == null ? `${kv.key}\0` : prefixEnd(folder);
      }
      if (!more) break;
    }
  }
}

/** Counts the keys that the user may read below each prefix, with one request. The result is empty after an error, such as
 * more ranges than --max-txn-ops allows, because a list is useful without counts. */
async function counts(prefixes) {
  const parts = await Promise.all(prefixes.map(readable));
  const count = ({ key, end }) => ({ request_range: { ...range(key, end), count_only: true, serializable: true } });
  const { responses } = await call("kv/txn", { success: parts.flat().map(count) }).catch(() => ({}));
  const next = (sum) => sum + Number(responses.shift().response_range.count ?? 0);
  return responses ? parts.map((ranges) => ranges.reduce(next, 0)) : [];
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

const versionOf = (kv) => `version ${number(kv.version)}`;

function item(entry, prefix) {
  // Show the key from the prefix's last slash on, since a typed prefix may end in the middle of a name.
  const shown = name(entry.key.slice(prefix.lastIndexOf("/") + 1)) || name(entry.key);
  const note = h("span", { class: "note" }, entry.folder ? "" : versionOf(entry.kv));
  const href = to(entry.folder ? "keys" : "key", entry.key);
  const link = h(
    "a",
    { href, class: entry.folder ? "folder" : "leaf", "data-key": entry.key },
    h("span", {}, shown),
    note,
  );
  return { element: h("li", {}, link), note };
}

/** A paged list of the keys and folders directly below `prefix`. Calls `onshown` after adding some. */
function listing(prefix, onshown) {
  const items = h("ul", { class: "entries" });
  const end = h("div", { class: "end" });
  const total = h("p", { class: "muted total" });
  /** The changes of opened keys, which are newer than the revision that the pages are read at. */
  const changes = new Map();
  let [found, isComplete, isClosed] = [null, false, false];

  async function showTotal() {
    const [[count], [{ key, end }]] = await Promise.all([counts([prefix]), readable(prefix)]);
    const isAll = key <= (prefix || "\0") && end === prefixEnd(prefix);
    say(total, count ? `${plural(count, "key")} ${isAll ? "in total" : "that you may read"}` : "");
  }

  /** Updates, removes or inserts the key's row, unless it belongs to a later page. */
  function apply(kv, key) {
    const next = [...items.children].find((row) => row.firstChild.dataset.key >= key);
    const row = next?.firstChild.dataset.key === key && next.firstChild.className === "leaf" ? next : null;
    if (!kv) row?.remove();
    else if (row) say(row.querySelector(".note"), versionOf(kv));
    else if (next || isComplete) items.insertBefore(item({ key, kv }, prefix).element, next ?? null);
  }

  function changed(key, kv) {
    if (!key.startsWith(prefix) || folderOf(key, prefix) != null) return;
    if (!changes.has(key) || Boolean(changes.get(key)) !== Boolean(kv)) showTotal();
    changes.set(key, kv);
    apply(kv, key);
    if (isComplete) showEnd();
    onshown();
  }

  function showEnd() {
    const none = h("p", { class: "muted" }, prefix ? "No keys have this prefix." : "There are no keys yet.");
    end.replaceChildren(isComplete ? (items.firstChild ? "" : none) : button("Show more", more));
  }

  async function more() {
    end.replaceChildren(h("p", { class: "muted" }, "Reading …"));
    try {
      const page = [];
      while (page.length < PAGE_ENTRIES && !isClosed && !isComplete) {
        const { value, done } = await found.next();
        if (done) isComplete = true;
        else page.push({ ...value, ...item(value, prefix) });
      }
      items.append(...page.map(({ element }) => element));
      changes.forEach(apply);
      onshown();
      showEnd();
      showTotal();
      const folders = page.filter(({ folder }) => folder);
      const numbers = folders.length ? await counts(folders.map(({ key }) => key)) : [];
      numbers.forEach((count, at) => say(folders[at].note, plural(count, "key")));
    } catch (error) {
      end.replaceChildren(explain(error, begin));
    }
  }

  /** A retry begins here too, because `entries` cannot continue after it has thrown. */
  function begin() {
    found = entries(prefix);
    items.replaceChildren();
    more();
  }

  begin();
  return { prefix, wanted: "", element: h("div", {}, total, items, end), changed, close: () => (isClosed = true) };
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
    const [key, from] = [unspell(typed.value), location.hash];
    const page = (await isWholeKey(key)) ? "key" : "keys";
    if (location.hash === from) location.hash = to(page, key);
  };
  const sought = field("Search in the names below", { type: "search" });
  const find = (event) => {
    event.preventDefault();
    const address = to("keys", shown.prefix, unspell(sought.value));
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
    sought.value = spell(wanted);
    list.replaceChildren(shown.element);
    trail.replaceChildren(...path(prefix));
  }

  function showDetail(view) {
    chosen?.close();
    chosen = view;
    browser.classList.toggle("chosen", Boolean(view));
    mark();
  }

  function create() {
    if (!mayLeave()) return;
    detail.replaceChildren();
    showDetail({ close() {} });
    creator(detail, shown.prefix, (key, isOpen) => {
      showList(shown.prefix, shown.wanted);
      if (!isOpen) return;
      detail.replaceChildren();
      if (location.hash === to("key", key)) move({ page: "key", key });
      else location.hash = to("key", key);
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
    showDetail(isKey ? { key, ...openKey(detail, key, (kv) => shown.changed(key, kv)) } : null);
    typed.value = spell(key);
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
