// A live list of changes below a prefix.

import { to } from "./address.js";
import { Failure, call, prefixRange, readKv, stream } from "./api.js";
import { encode, name, text } from "./bytes.js";
import { button, h, message, say } from "./dom.js";
import { explain } from "./failure.js";
import { bytes, number, plural } from "./format.js";
import { isSecret, kindOf } from "./kubernetes.js";

const SHOWN_EVENTS = 200;
const PREVIEW_CHARACTERS = 160;
const RETRY_MILLISECONDS = 1000;

/** Yields the events from revision `start` on, until the connection ends. `range` is a part of etcd's create request. */
async function* once(range, start, signal) {
  const request = { create_request: { ...range, start_revision: String(start) } };
  for await (const result of stream("watch", [request], signal)) {
    if (result.canceled) {
      const compacted = Number(result.compact_revision ?? 0);
      const failure = new Failure(result.cancel_reason || "The member ended the watch.", compacted ? 11 : 7);
      throw Object.assign(failure, { compacted });
    }
    yield (result.events ?? []).map((event) => ({
      deleted: event.type === "DELETE",
      kv: readKv(event.kv),
      before: event.prev_kv ? readKv(event.prev_kv) : null,
    }));
  }
}

/** Yields lists of the events in `range` from revision `start` on, and reconnects whenever the watch breaks. Before that it calls
 * `onbreak`: with the compacted revision if events may be missing, and with 0 otherwise. */
export async function* follow(range, start, signal, onbreak = () => {}) {
  let next = start;
  while (!signal.aborted) {
    let compacted = 0;
    try {
      for await (const events of once(range, next, signal)) {
        yield events;
        if (events.length) next = events.at(-1).kv.modified + 1;
      }
    } catch (error) {
      if (signal.aborted) return;
      compacted = error.compacted ?? 0;
      // Retry only after a compaction, an unreachable member (code 0) or UNAVAILABLE (code 14), such as a missing leader.
      if (!compacted && error.code !== 0 && error.code !== 14) throw error;
      next = Math.max(next, compacted);
    }
    if (signal.aborted) return;
    onbreak(compacted);
    await new Promise((resolve) => setTimeout(resolve, RETRY_MILLISECONDS));
  }
}

function preview(value) {
  const kind = isSecret(value) ? "Secret" : kindOf(value);
  if (kind) return `${kind}, ${bytes(value.length)}`;
  const decoded = text(value.slice(0, 4 * PREVIEW_CHARACTERS));
  if (decoded == null) return bytes(value.length);
  return name(encode(decoded.replace(/\s+/g, " ").slice(0, PREVIEW_CHARACTERS)));
}

function row({ deleted, kv }, time) {
  const kind = deleted ? "deleted" : kv.version === 1 ? "created" : "changed";
  return h(
    "li",
    { class: kind },
    h("time", {}, time),
    h("span", { class: "kind" }, kind),
    h("a", { class: "mono", href: to("key", kv.key) }, name(kv.key)),
    h("span", { class: "preview mono" }, deleted ? "" : preview(kv.value)),
    h("span", { class: "note" }, number(kv.modified)),
  );
}

export function open(content, { key: begin }) {
  let prefix = begin;
  let ended = new AbortController();
  let isPaused = false;
  let count = 0;
  let waiting = [];
  const typed = h("input", {
    "aria-label": "Prefix",
    placeholder: "Prefix (empty: all keys)",
    spellcheck: "false",
    autocapitalize: "none",
  });
  const state = h("p", { class: "muted", "aria-live": "polite" });
  const trouble = h("div");
  const list = h("ol", { class: "events", "aria-label": "Changes, the newest first" });
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    say(pause, isPaused ? "Go on" : "Pause");
    draw();
  });
  const submit = (event) => {
    event.preventDefault();
    const wanted = to("watch", encode(typed.value));
    if (location.hash === wanted) start();
    else location.hash = wanted;
  };

  const describe = (text) => say(state, `${text}${count ? ` · ${plural(count, "change")} so far` : ""}`);

  /** Adds the queued events to the top of the list in one batch. While paused, only shows how many are queued. */
  function draw() {
    if (isPaused) return describe(`Paused, ${plural(waiting.length, "new change")}`);
    const time = new Date().toLocaleTimeString();
    list.prepend(
      ...waiting
        .slice(-SHOWN_EVENTS)
        .reverse()
        .map((event) => row(event, time)),
    );
    waiting = [];
    while (list.children.length > SHOWN_EVENTS) list.lastChild.remove();
    describe("Live");
  }

  function take(events) {
    if (!events.length) return;
    count += events.length;
    if (!waiting.length && !isPaused) requestAnimationFrame(draw);
    waiting.push(...events);
    if (isPaused) draw();
    // Bound the queue of events during a long pause: only the newest ones will be shown.
    if (waiting.length > 10 * SHOWN_EVENTS) waiting.splice(0, waiting.length - SHOWN_EVENTS);
  }

  async function start() {
    ended.abort();
    ended = new AbortController();
    const { signal } = ended;
    list.replaceChildren();
    trouble.replaceChildren();
    [count, waiting] = [0, []];
    describe("Connecting …");
    const onbreak = (compacted) => {
      describe("The connection broke. Trying again …");
      if (!compacted) return;
      const text = `Changes before revision ${number(compacted)} may be missing: they were compacted.`;
      trouble.replaceChildren(message("warn", text));
    };
    try {
      const { header } = await call("kv/range", { ...prefixRange(prefix), limit: 1, keys_only: true });
      for await (const events of follow(prefixRange(prefix), Number(header.revision) + 1, signal, onbreak)) {
        if (signal.aborted) return;
        if (!isPaused) describe("Live");
        take(events);
      }
    } catch (error) {
      if (signal.aborted) return;
      describe("Stopped");
      trouble.replaceChildren(explain(error, start));
    }
  }

  function move({ key }) {
    prefix = key;
    typed.value = text(prefix) ?? "";
    start();
  }

  content.append(
    h("h1", {}, "Changes as they happen"),
    h("form", { class: "go wide", onsubmit: submit }, typed, h("button", { class: "primary" }, "Watch"), pause),
    state,
    trouble,
    list,
  );
  move({ key: begin });
  return { move, close: () => ended.abort() };
}
