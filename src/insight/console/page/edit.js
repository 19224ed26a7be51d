// Changes keys. Each change names the revision that the user has seen, so nobody's change is lost.

import { change } from "./api.js";
import { encode, fromHex, printable, spell, text, toHex, unspell } from "./bytes.js";
import { button, h, message } from "./dom.js";
import { explain } from "./failure.js";
import { number } from "./format.js";
import { indented, viewer } from "./value.js";

/** Chooses to edit a value as text or hex. Mixed line ends need hex too, since text fields turn all of them into `\n`. */
function editing(value) {
  const decoded = text(value);
  const hasReturns = decoded?.includes("\r");
  const isUniform = hasReturns && !/\r(?!\n)|(?<!\r)\n/.test(decoded);
  if (printable(value) == null || (hasReturns && !isUniform)) {
    return { label: "Value in hex", shown: toHex(value), read: fromHex, wrong: "These are not pairs of hex digits." };
  }
  const read = (typed) => encode(isUniform ? typed.replace(/\n/g, "\r\n") : typed);
  return { label: "Value", shown: decoded, read, isJson: indented(decoded) != null };
}

const put = (key, value, extra) => ({ request_put: { key: btoa(key), value: btoa(value), ...extra } });

const KEEP_LEASE = { ignore_lease: true };

/** Ignores the second click of a double click, which may hit a button that the first one has only just brought up. */
const deliberate = (onclick) => (event) => event.detail <= 1 && onclick();

/** Whether an editor has text that the user has typed and not saved. */
export const hasUnsavedText = () => Boolean(document.querySelector(".editor.unsaved"));

/** Asks before an action that would close such an editor. */
export const mayLeave = () => !hasUnsavedText() || confirm("Discard the text that you have not saved?");

const oninput = (event) => event.currentTarget.classList.add("unsaved");

function field(form) {
  const input = h("textarea", { "aria-label": form.label, class: "mono", rows: "14", spellcheck: "false" });
  input.value = form.shown;
  const hint = h("p", { class: "muted", "aria-live": "polite" });
  const check = () => {
    const isBroken = form.isJson && indented(input.value) == null;
    hint.textContent = isBroken
      ? "The old value was JSON. This one is not."
      : form.label === "Value in hex"
        ? "Pairs of hex digits. White space does not matter."
        : "";
  };
  input.addEventListener("input", check);
  check();
  return { input, hint };
}

/** Shows a form that edits the value of `kv`. `done` gets the revision of the change, or `null` if the user cancels. */
export function editor(container, kv, done, value = kv.value) {
  const form = editing(value);
  const { input, hint } = field(form);
  const outcome = h("div");
  const save = h("button", { class: "primary" }, "Save");
  const cancel = button("Cancel", () => done(null));
  /** The newest revision of the key that the user has been shown. */
  let seen = kv.modified;
  let lease = kv.lease;

  // Save always names the revision that the editor was opened with. Only this button names a later one.
  const overrule = (label, modified, extra) => button(label, deliberate(() => submit(modified, extra)), { class: "danger" });

  function conflict(now) {
    seen = now?.modified ?? 0;
    lease = now?.lease ?? lease;
    hint.textContent = "";
    const title = now
      ? `Not saved: somebody changed this key at revision ${number(now.modified)}.`
      : "Not saved: somebody deleted this key.";
    outcome.replaceChildren(
      message(
        "warn",
        h("strong", {}, title),
        now ? " Its value is now:" : "",
        now && viewer(now.value),
        h(
          "div",
          {},
          button(now ? "Keep the new value" : "Leave it deleted", deliberate(() => done(null))),
          now ? overrule("Replace it with mine", now.modified, KEEP_LEASE) : overrule("Create it again with mine", 0, { lease }),
        ),
      ),
    );
  }

  function leaseEnded() {
    outcome.replaceChildren(
      message(
        "warn",
        h("strong", {}, "Not saved: the key's lease has ended."),
        " Without a lease, the key stays until somebody deletes it.",
        h("div", {}, button("Leave it deleted", deliberate(() => done(null))), overrule("Create it without a lease", 0, {})),
      ),
    );
  }

  /** Saves the value if the key's last change is still at revision `modified`. */
  async function submit(modified, extra) {
    if (save.disabled) return;
    const value = form.read(input.value);
    if (value == null) return outcome.replaceChildren(message("warn", form.wrong));
    save.disabled = cancel.disabled = input.readOnly = true;
    try {
      const result = await change(kv.key, modified, put(kv.key, value, extra));
      if (result.done) return await done(result.revision);
      conflict(result.kv);
    } catch (error) {
      if (/lease not found/.test(error.message)) leaseEnded();
      else outcome.replaceChildren(explain(error, () => submit(modified, extra)));
    } finally {
      save.disabled = cancel.disabled = input.readOnly = false;
    }
  }

  function onsubmit(event) {
    event.preventDefault();
    submit(kv.modified, KEEP_LEASE);
  }

  container.replaceChildren(
    h(
      "form",
      { class: "editor", onsubmit, oninput },
      input,
      hint,
      h("div", { class: "actions" }, save, cancel),
      outcome,
    ),
  );
  input.focus();
  return {
    /** Warns the user that the key was changed, while the editor is open. */
    note: ({ kv: now, revision }) => {
      const modified = now?.modified ?? revision;
      lease = now?.lease ?? lease;
      // No warning while a save is under way: the event may be the user's own change.
      if (modified > seen && !save.disabled)
        hint.textContent = `Somebody changed this key at revision ${number(modified)}. You will see both values when you save.`;
    },
  };
}

/** A button that deletes a key once the user confirms. `done` gets the revision of the deletion. */
export function remover(kv, done) {
  const place = h("span", { class: "remover" });
  const ask = () => {
    const yes = button("Delete it", deliberate(remove), { class: "danger" });
    place.replaceChildren(h("span", {}, "Delete this key?"), yes, button("Keep it", reset));
    yes.focus();
  };
  const reset = () => place.replaceChildren(button("Delete", ask));
  async function remove() {
    try {
      const result = await change(kv.key, kv.modified, { request_delete_range: { key: btoa(kv.key) } });
      if (result.done) return done(result.revision);
      place.replaceChildren(
        message(
          "warn",
          h("strong", {}, "Not deleted: somebody changed this key meanwhile."),
          " Look at its new value first.",
        ),
      );
    } catch (error) {
      place.replaceChildren(explain(error, reset));
    }
  }
  reset();
  return place;
}

/** Puts a deleted key back, unless somebody has created it again. */
export function restore(kv) {
  const lease = kv.lease === "0" ? {} : { lease: kv.lease };
  return change(kv.key, 0, put(kv.key, kv.value, lease));
}

/** Shows a form that creates a key. `done` gets the new key, and whether the form is still open. */
export function creator(container, prefix, done) {
  const key = h("input", { class: "mono", required: true, spellcheck: "false", autocapitalize: "none" });
  key.value = spell(prefix);
  const value = h("textarea", { class: "mono", rows: "8", spellcheck: "false" });
  const outcome = h("div");
  const submit = async (event) => {
    event?.preventDefault();
    key.readOnly = value.readOnly = true;
    try {
      const bytes = unspell(key.value);
      const result = await change(bytes, 0, put(bytes, encode(value.value)));
      if (result.done) return done(bytes, key.isConnected);
      outcome.replaceChildren(
        message("warn", h("strong", {}, "This key already exists."), " Open it to change its value."),
      );
    } catch (error) {
      outcome.replaceChildren(explain(error, submit));
    } finally {
      key.readOnly = value.readOnly = false;
    }
  };
  container.replaceChildren(
    h(
      "form",
      { class: "editor", onsubmit: submit, oninput },
      h("h2", {}, "New key"),
      h("label", {}, "Key", key),
      h("label", {}, "Value", value),
      h("div", { class: "actions" }, h("button", { class: "primary" }, "Create")),
      outcome,
    ),
  );
  key.focus();
}
