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
import { follow } from "./watch.js";

async function leaseOf(id, place) {
  const { TTL: left } = await call("lease/timetolive", { ID: id });
  const link = h("a", { href: to("leases", leaseName(id)) }, "lease");
  place.replaceChildren(", ", link, Number(left) > 0 ? ` ends in ${span(Number(left))}` : " has ended");
}

/** Shows a key. The returned `close` ends its live updates. */
export function openKey(container, key) {
  const ended = new AbortController();
  const title = h("h2", { class: "mono key", tabindex: "-1" }, name(key));
  const facts = h("p", { class: "muted" }, "Reading …");
  const body = h("div", { class: "body" });
  container.append(title, facts, body);
  let editing = null;
  let isWritable = false;
  /** The revision of the value or deletion that is displayed. 0 if there is none. */
  let shown = 0;

  function describe(kv) {
    const lease = h("span");
    facts.replaceChildren(
      `Revision ${number(kv.modified)}, version ${number(kv.version)}, ${bytes(kv.value.length)}`,
      lease,
    );
    if (kv.lease !== "0") leaseOf(kv.lease, lease).catch(() => (lease.textContent = ", with a lease"));
  }

  function showValue(kv) {
    // The user's own change arrives twice, as response and as event. Drawing it again would collapse the opened history.
    if (kv.modified === shown && !editing) return;
    editing = null;
    shown = kv.modified;
    describe(kv);
    const edit = (value) => (editing = editor(body, kv, reload, value));
    const older = history(kv, isWritable && edit);
    // Events can overtake the response to the deletion.
    const ondeleted = (revision) => revision > shown && showDeleted(revision, kv);
    body.replaceChildren(
      h(
        "div",
        { class: "actions" },
        isWritable && button("Edit", () => edit(kv.value)),
        h("a", { class: "button", href: to("watch", key) }, "Watch"),
        isWritable ? remover(kv, ondeleted) : h("span", { class: "note" }, "Read only"),
      ),
      viewer(kv.value),
      older,
    );
  }

  function showDeleted(revision, kv) {
    editing = null;
    shown = revision;
    facts.textContent = "";
    const undo = async () => {
      try {
        await restore(kv);
        reload();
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
    shown = 0;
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

  async function reload() {
    try {
      const { kv, revision } = await get(key);
      isWritable = await mayWrite(key);
      if (ended.signal.aborted) return revision;
      if (kv) showValue(kv);
      else showMissing();
      return revision;
    } catch (error) {
      shown = 0;
      facts.textContent = "";
      body.replaceChildren(explain(error, begin));
      return null;
    }
  }

  function take(event) {
    if (editing) return editing.note(event);
    if (event.kv.modified <= shown) return;
    if (event.deleted) showDeleted(event.kv.modified, event.before);
    else showValue(event.kv);
  }

  async function begin() {
    const revision = await reload();
    if (revision == null) return;
    const events = follow({ key: btoa(key), prev_kv: true }, revision + 1, ended.signal);
    // If the watch fails, the key's last value stays on the page, with a note.
    try {
      for await (const arrived of events) arrived.slice(-1).forEach(take);
    } catch {
      if (!ended.signal.aborted) facts.append(" · no longer updating; reload to see changes");
    }
  }

  begin();
  return { close: () => ended.abort() };
}
