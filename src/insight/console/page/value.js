// Shows a value as an object of Kubernetes, as JSON, as text or as hex.

import { printable, text, toHex } from "./bytes.js";
import { button, h } from "./dom.js";
import { isSecret, object, summary } from "./kubernetes.js";

/** Limit of all indentation in one JSON value: with deep nesting it grows with the square of the value's length. */
const INDENT_CHARACTERS_MAX = 16_000_000;

/** Indented JSON. Numbers stay as they are written. `null` if the text is no object or array, or is nested too deeply. */
export function indented(string) {
  if (!/^\s*[[{]/.test(string)) return null;
  try {
    JSON.parse(string);
  } catch {
    return null;
  }
  let [depth, left] = [0, INDENT_CHARACTERS_MAX];
  const line = () => ((left -= 2 * depth) < 0 ? "" : `\n${"  ".repeat(depth)}`);
  const result = string.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[{]|[\]}]|,|:|\s+/g, (token) => {
    if (token[0] === '"') return token;
    if (/^\s/.test(token)) return "";
    if (token.length > 1) return token[0] + token.at(-1);
    if (token === ":") return ": ";
    if (token === ",") return token + line();
    if (token === "[" || token === "{") {
      depth += 1;
      return token + line();
    }
    depth -= 1;
    return line() + token;
  });
  return left < 0 ? null : result;
}

/** Sixteen bytes a line: offset, hex and text. */
export function dump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.slice(at, at + 16);
    lines.push(`${at.toString(16).padStart(6, "0")}  ${toHex(row).padEnd(47)}  ${row.replace(/[^\x20-\x7e]/g, "·")}`);
  }
  return lines.join("\n");
}

/** Longer values are cut until somebody asks for the rest: a browser needs seconds to lay out megabytes. */
const SHOWN_BYTES = 100_000;

/** The element that `render` makes. If one of `values` is a Secret of Kubernetes, a button stands in for it until it is pressed. */
export function concealed(values, label, render) {
  if (!values.some(isSecret)) return render();
  const cover = h(
    "div",
    {},
    button(label, () => cover.replaceWith(render())),
  );
  return cover;
}

/** An element that shows a value, below the summary of the Kubernetes object in it. */
export function viewer(bytes) {
  const found = object(bytes);
  const content = concealed([bytes], "Show the Secret's values", () => contents(bytes, found));
  return h("div", { class: "viewer" }, found && summary(found), content);
}

/** A value, with buttons to switch between Kubernetes' fields, JSON, text and hex. */
function contents(bytes, found) {
  const decoded = text(bytes);
  const isText = printable(bytes) != null;
  const forms = {
    fields: ["Fields", found?.fields],
    whole: ["With managedFields", found?.whole === found?.fields ? null : found.whole],
    json: ["JSON", isText ? indented(decoded) : null],
    text: ["Text", found?.fields ? null : decoded],
    hex: ["Hex", bytes],
  };
  const shown = h("pre", { class: "value", tabindex: "0", "aria-label": "Value" });
  const more = button("Show all of it", () => show(current, Infinity), { class: "quiet" });
  let current = null;
  const show = (form, limit) => {
    current = form;
    const [, whole] = forms[form];
    const part = whole.slice(0, limit);
    shown.textContent = bytes.length === 0 ? "(empty)" : form === "hex" ? dump(part) : part;
    shown.classList.toggle("unwrapped", form !== "json" && form !== "text");
    more.hidden = whole.length <= limit;
    choices.querySelectorAll("button").forEach((one) => one.setAttribute("aria-pressed", one.dataset.form === form));
  };
  const possible = Object.entries(forms).filter(([, [, available]]) => available != null);
  const choices = h(
    "div",
    { class: "choices", role: "group", "aria-label": "Show the value as" },
    possible.map(([form, [label]]) => button(label, () => show(form, SHOWN_BYTES), { "data-form": form })),
  );
  show(isText || found?.fields ? possible[0][0] : "hex", SHOWN_BYTES);
  const all = document.createDocumentFragment();
  all.append(choices, shown, more);
  return all;
}
