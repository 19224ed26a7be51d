// A live list of changes below a prefix.

import { to } from "./address.js";
import { call, prefixRange, readKv, watch } from "./api.js";
import { encode, name, spell, text, unspell } from "./bytes.js";
import { button, h, message, say } from "./dom.js";
import { explain } from "./failure.js";
import { bytes, number, plural } from "./format.js";
import { isSecret, kindOf } from "./kubernetes.js";
import { follow as followSession, isCutOff } from "./session.js";

const SHOWN_EVENTS = 200;
const PREVIEW_CHARACTERS = 160;
export const RETRY_MILLISECONDS = 1000;
/** Progress responses keep the position of a quiet watch ahead of compactions. */
const PROGRESS_MILLISECONDS = 5000;

const readEvent = (event) => ({
  deleted: event.type === "DELETE",
  kv: readKv(event.kv),
  before: event.prev_kv ? readKv(event.prev_kv) : null,
});

/** Yields lists of the events after `position.revision`, which it advances, and an empty list whenever it has connected. A
 * position without a revision begins now. `range` is a part of etcd's create request. If the watch breaks, it calls `onbreak`
 * and connects again. The argument then says why events may be missing, if they may. */
export async function* follow(range, position, signal, onbreak) {
  while (!signal.aborted) {
    let gap = "";
    // The watch of a member without a leader stays open, but is silent.
    const cutOff = new AbortController();
    const unfollow = followSession(() => isCutOff() && cutOff.abort());
    const ended = AbortSignal.any([signal, cutOff.signal]);
    try {
      const { header } = await call("kv/range", { key: range.key, range_end: range.range_end, count_only: true });
      const now = Number(header.revision);
      if (now < position.revision) gap = "Changes may be missing: the cluster now has other data, with a lower revision.";
      position.revision = Math.min(now, position.revision ?? now);
      const request = { ...range, start_revision: String(position.revision + 1) };
      for await (const result of gap || ended.aborted ? [] : watch(request, ended, PROGRESS_MILLISECONDS)) {
        const { events = [] } = result;
        if (result.watch_id === "-1") position.revision = Math.max(position.revision, Number(result.header.revision));
        if (events.length) position.revision = Number(events.at(-1).kv.mod_revision);
        yield events.map(readEvent);
      }
    } catch (error) {
      if (error.compacted) {
        gap = `Changes before revision ${number(error.compacted)} may be missing: they were compacted.`;
        position.revision = error.compacted - 1;
      } else if (!error.isTransient) throw error;
    } finally {
      unfollow();
    }
    if (signal.aborted) return;
    onbreak(gap);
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
  /** The newest events that are not drawn yet, and the number of all such events. */
  let [waiting, undrawn] = [[], 0];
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
    const wanted = to("watch", unspell(typed.value));
    if (location.hash === wanted) start();
    else location.hash = wanted;
  };

  let connection = "";
  function describe(text = connection) {
    connection = text;
    const shown = isPaused && text === "Live" ? `Paused, ${plural(undrawn, "new change")}` : text;
    say(state, `${shown}${count ? ` · ${plural(count, "change")} so far` : ""}`);
  }

  /** Adds the queued events to the top of the list in one batch. While paused, only shows how many are queued. */
  function draw() {
    if (isPaused) return describe();
    const time = new Date().toLocaleTimeString();
    list.prepend(...waiting.reverse().map((event) => row(event, time)));
    [waiting, undrawn] = [[], 0];
    while (list.children.length > SHOWN_EVENTS) list.lastChild.remove();
    describe();
  }

  function take(events) {
    if (!events.length) return;
    count += events.length;
    if (!waiting.length && !isPaused) requestAnimationFrame(draw);
    undrawn += events.length;
    waiting = waiting.concat(events).slice(-SHOWN_EVENTS);
    if (isPaused) draw();
  }

  function start() {
    ended.abort();
    ended = new AbortController();
    list.replaceChildren();
    [count, waiting, undrawn] = [0, [], 0];
    resume({}, ended.signal);
  }

  async function resume(position, signal) {
    trouble.replaceChildren();
    describe("Connecting …");
    const onbreak = (gap) => {
      if (position.revision) describe("Interrupted. The missed changes will follow …");
      if (gap) trouble.replaceChildren(message("warn", gap));
    };
    try {
      for await (const events of follow(prefixRange(prefix), position, signal, onbreak)) {
        describe("Live");
        take(events);
      }
    } catch (error) {
      if (signal.aborted) return;
      describe("Stopped");
      trouble.replaceChildren(explain(error, () => resume(position, signal)));
    }
  }

  function move({ key }) {
    prefix = key;
    typed.value = spell(prefix);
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
