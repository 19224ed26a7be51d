// One key: its value now, followed live, and what can be done with it.

import { to } from "./address.js";
import { call, get } from "./api.js";
import { name } from "./bytes.js";
import { button, h, message } from "./dom.js";
import { editor, remover, restore } from "./edit.js";
import { explain } from "./failure.js";
import { bytes, number, span } from "./format.js";
import { history } from "./history.js";
import { leaseName } from "./leases.js";
import { mayWrite } from "./permissions.js";
import { viewer } from "./value.js";
import { RETRY_MILLISECONDS, follow } from "./watch.js";

async function leaseOf(id, place) {
  const { TTL: left } = await call("lease/timetolive", { ID: id });
  const link = h("a", { href: to("leases", leaseName(id)) }, "lease");
  place.replaceChildren(", ", link, Number(left) > 0 ? ` ends in ${span(Number(left))}` : " has ended");
}

const isSame = (a, b) =>
  a.kv?.modified === b.kv?.modified && a.kv?.value === b.kv?.value && a.before?.modified === b.before?.modified;

/** Shows a key, and calls `onchange` with its `kv`, or `null`, at first and after each change. The returned `close` ends its live updates. */
export function openKey(container, key, onchange) {
  const ended = new AbortController();
  const title = h("h2", { class: "mono key", tabindex: "-1" }, name(key));
  const facts = h("p", { class: "muted" }, "Reading …");
  const body = h("div", { class: "body" });
  const trouble = h("div");
  const warning = message("warn", "This key may have changed: the page gets no updates now.");
  container.append(title, facts, trouble, body);
  let watching = new AbortController();
  let editing = null;
  let isWritable = false;
  /** The newest state that is known: the `kv` at a `revision`. After a deletion, `before` has the former `kv`. */
  let known = null;

  function describe(kv) {
    const lease = h("span");
    facts.replaceChildren(
      `Revision ${number(kv.modified)}, version ${number(kv.version)}, ${bytes(kv.value.length)}`,
      lease,
    );
    if (kv.lease !== "0") leaseOf(kv.lease, lease).catch(() => (lease.textContent = ", with a lease"));
  }

  function showValue(kv) {
    describe(kv);
    const older = history(kv, isWritable && ((value) => edit(kv, value)));
    const ondeleted = (revision) => learn({ kv: null, revision, before: kv });
    body.replaceChildren(
      h(
        "div",
        { class: "actions" },
        isWritable && button("Edit", () => edit(kv, kv.value)),
        h("a", { class: "button", href: to("watch", key) }, "Watch"),
        isWritable ? remover(kv, ondeleted) : h("span", { class: "note" }, "Read only"),
      ),
      viewer(kv.value),
      older,
    );
  }

  function showDeleted(revision, kv) {
    facts.textContent = "";
    const undo = async () => {
      try {
        await restore(kv);
        learn(await get(key));
      } catch (error) {
        body.replaceChildren(explain(error, undo));
      }
    };
    body.replaceChildren(
      message(
        "info",
        h("strong", {}, `Deleted at revision ${number(revision)}.`),
        kv && isWritable && h("div", {}, button("Put it back", undo)),
      ),
    );
  }

  function showMissing() {
    facts.textContent = "";
    const older = h("div");
    const search = () => older.replaceChildren(history({ key, modified: 0 }));
    body.replaceChildren(
      message(
        "info",
        h("strong", {}, "This key does not exist."),
        h("div", {}, button("Look for older versions", search)),
      ),
      older,
    );
  }

  function draw() {
    if (known.kv) showValue(known.kv);
    else if (known.before) showDeleted(known.revision, known.before);
    else showMissing();
  }

  /** Takes a state from a response or an event. They can overtake each other, and both report the user's own change. */
  function learn(state) {
    if (state.revision < known?.revision) return;
    const former = known;
    known = state;
    // Drawing the same state again would collapse the opened history.
    if (former && isSame(state, former)) return;
    onchange(state.kv);
    if (ended.signal.aborted) return;
    if (editing) editing.note(state);
    else draw();
  }

  function edit(kv, value) {
    const close = async (savedRevision) => {
      // If this read fails, the watch brings the saved value, or warns that it cannot.
      if (savedRevision) await get(key).then(learn, () => {});
      if (editing !== own) return;
      editing = null;
      draw();
    };
    const own = (editing = editor(body, kv, close, value));
  }

  /** Reads the key and follows it. After a break it reads the key again, because the cluster may have other data by then. */
  async function begin() {
    watching.abort();
    const own = (watching = new AbortController());
    const signal = AbortSignal.any([ended.signal, own.signal]);
    const retry = () => setTimeout(() => ended.signal.aborted || watching !== own || begin(), RETRY_MILLISECONDS);
    const onbreak = () => {
      own.abort();
      if (trouble.lastChild !== warning) trouble.replaceChildren(warning);
      retry();
    };
    try {
      const state = await get(key);
      isWritable = await mayWrite(key);
      if (signal.aborted) return;
      if (state.revision < known?.revision) known.revision = state.revision;
      learn(state);
      for await (const events of follow({ key: btoa(key), prev_kv: true }, { revision: state.revision }, signal, onbreak)) {
        trouble.replaceChildren();
        for (const { kv, deleted, before } of events.slice(-1)) {
          learn(deleted ? { kv: null, revision: kv.modified, before } : { kv, revision: kv.modified });
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!known) facts.textContent = "";
      trouble.replaceChildren(known ? warning : "", explain(error, begin));
      if (error.isTransient) retry();
    }
  }

  begin();
  return { close: () => ended.abort() };
}
