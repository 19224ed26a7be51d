// Finds the keys below a prefix whose names contain a text. The API has no such filter, so the page reads the names, with the
// rights of the user. Each step is bounded, and the user asks for the next one.

import { to } from "./address.js";
import { call, range } from "./api.js";
import { name } from "./bytes.js";
import { button, h, say } from "./dom.js";
import { explain } from "./failure.js";
import { number, plural } from "./format.js";
import { readable } from "./permissions.js";

/** A search pauses after this many matches, keys read or bytes of keys read, until the user continues it. */
const STEP_MATCHES = 100;
const STEP_KEYS = 250_000;
const STEP_BYTES = 32_000_000;
/** The `limit` of a search's first range request. Later ones grow as long as their keys fit into `REQUEST_BYTES`. */
const REQUEST_KEYS_MIN = 20;
const REQUEST_KEYS_MAX = 5000;
const REQUEST_BYTES = 1_000_000;

/** Converts only ASCII letters to lower case: higher bytes are parts of UTF-8 characters. */
const folded = (bytes) => bytes.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());

function item(key, begin, at, length) {
  const parts = [
    name(key.slice(begin, at)),
    h("mark", {}, name(key.slice(at, at + length))),
    name(key.slice(at + length)),
  ];
  return h("li", {}, h("a", { href: to("key", key), class: "leaf", "data-key": key }, h("span", {}, parts)));
}

/** A list of the keys that have `wanted` after `prefix`. It has the interface of a listing in `keys.js`. */
export function search(prefix, wanted, onshown) {
  const progress = h("p", { class: "muted total", role: "status" });
  const items = h("ul", { class: "entries" });
  const end = h("div", { class: "end" });
  const needle = folded(wanted);
  /** `ranges` has the keys that remain to be searched. */
  let [ranges, limit, searched, total] = [null, REQUEST_KEYS_MIN, 0, ""];
  let [isStopped, isClosed] = [false, false];

  /** Reads the next keys, and lists the matches, charging the budget `step`. Returns whether keys remain to be searched. */
  async function next(step) {
    const [rest] = ranges;
    const response = await call("kv/range", { ...range(rest.key, rest.end), limit, keys_only: true, serializable: true });
    const keys = (response.kvs ?? []).map(({ key }) => atob(key));
    const bytes = keys.reduce((sum, key) => sum + key.length, 0);
    total = `${ranges.length > 1 ? "at least " : ""}${plural(searched + Number(response.count ?? 0), "key")}`;
    limit = Math.min(REQUEST_KEYS_MAX, 4 * limit, Math.ceil((keys.length * REQUEST_BYTES) / (bytes || 1))) || 1;
    step.bytes -= bytes;
    for (const key of keys) {
      if (step.matches === 0) return true;
      const at = folded(key).indexOf(needle, prefix.length);
      if (at >= 0) {
        items.append(item(key, prefix.lastIndexOf("/") + 1, at, needle.length));
        step.matches -= 1;
      }
      rest.key = key + "\0";
      searched += 1;
      step.keys -= 1;
    }
    if (!response.more) ranges.shift();
    return ranges.length > 0;
  }

  async function more() {
    const step = { matches: STEP_MATCHES, keys: STEP_KEYS, bytes: STEP_BYTES };
    isStopped = false;
    end.replaceChildren(button("Stop", () => (isStopped = true)));
    try {
      if (!searched) ranges = await readable(prefix);
      let hasMore = true;
      while (hasMore && !isStopped && !isClosed && Object.values(step).every((left) => left > 0)) {
        hasMore = await next(step);
        const scope = hasMore ? `the first ${number(searched)} of ${total}` : plural(searched, "key");
        say(progress, `${number(items.children.length)} found in ${scope}`);
        onshown();
      }
      end.replaceChildren(hasMore ? button("Search further", more) : "");
    } catch (error) {
      if (!searched) say(progress, "");
      end.replaceChildren(explain(error, more));
    }
  }

  function changed(key, kv) {
    const link = [...items.querySelectorAll("a")].find(({ dataset }) => dataset.key === key);
    link?.replaceChildren(link.firstChild, kv ? "" : h("span", { class: "note" }, "deleted"));
  }

  say(progress, "Searching …");
  more();
  return { prefix, wanted, element: h("div", {}, progress, items, end), changed, close: () => (isClosed = true) };
}
