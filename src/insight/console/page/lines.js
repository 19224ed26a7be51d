// The lines that differ between two values. The work is bounded for any values.

import { printable } from "./bytes.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { object } from "./kubernetes.js";
import { dump, indented } from "./value.js";

/** Limit of old lines times new lines for an exact diff. Above it, all lines from the first to the last change are marked. */
const PAIRS_MAX = 4_000_000;
const CONTEXT_LINES = 2;
const SHOWN_LINES = 1000;
const SHOWN_CHARACTERS = 400;

/** Converts two values to texts for a diff, both in the same form: YAML, indented JSON, plain text or a hex dump. */
function texts(values) {
  const [a, b] = values.map(object);
  if (a?.fields && b?.fields) return a.fields === b.fields ? [a.whole, b.whole] : [a.fields, b.fields];
  const decoded = values.map(printable);
  if (decoded.includes(null)) return values.map(dump);
  const json = decoded.map(indented);
  return json.includes(null) || json[0] === json[1] ? decoded : json;
}

/** A table that has at `[i][j]` the length of the longest common subsequence of `a.slice(i)` and `b.slice(j)`. */
function common(a, b) {
  const lengths = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) {
      lengths[i][j] = a[i] === b[j] ? lengths[i + 1][j + 1] + 1 : Math.max(lengths[i + 1][j], lengths[i][j + 1]);
    }
  }
  return lengths;
}

/** The diff of two lists of lines, as `[mark, line]` pairs. The mark is `-` (only in `a`), `+` (only in `b`) or a space. */
function align(a, b) {
  const lengths = common(a, b);
  const found = [];
  let [i, j] = [0, 0];
  while (i < a.length || j < b.length) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      found.push([" ", a[i]]);
      i += 1;
      j += 1;
    } else if (j === b.length || (i < a.length && lengths[i + 1][j] >= lengths[i][j + 1])) {
      found.push(["-", a[i]]);
      i += 1;
    } else {
      found.push(["+", b[j]]);
      j += 1;
    }
  }
  return found;
}

/** The diff of two lists of lines as `[mark, line]` pairs, with bounded work. Equal lines at both ends cost little. */
function compare(a, b) {
  const shortest = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shortest && a[head] === b[head]) head += 1;
  while (head + tail < shortest && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  const [removed, added] = [a, b].map((lines) => lines.slice(head, lines.length - tail));
  const marked = (kind, lines) => lines.map((line) => [kind, line]);
  const isSmall = removed.length * added.length <= PAIRS_MAX && removed.length + added.length <= 50_000;
  const middle = isSmall ? align(removed, added) : marked("-", removed).concat(marked("+", added));
  return marked(" ", a.slice(0, head)).concat(middle, marked(" ", a.slice(a.length - tail)));
}

/** Indexes of the diff's lines to show: changed lines, their neighbours, and the less indented lines that enclose them. */
function excerpt(compared) {
  const shown = new Set();
  const parents = [];
  for (let at = 0; at < compared.length && shown.size < SHOWN_LINES; at += 1) {
    const [kind, line] = compared[at];
    const depth = /^ *(- )?/.exec(line)[0].replace("- ", " ").length;
    while (parents.at(-1)?.depth >= depth) parents.pop();
    if (kind !== " ") {
      parents.forEach((parent) => shown.add(parent.at));
      for (let near = at - CONTEXT_LINES; near <= at + CONTEXT_LINES; near += 1) shown.add(near);
    }
    parents.push({ at, depth });
  }
  return [...shown].filter((at) => compared[at]).sort((a, b) => a - b);
}

/** A long line is cut around its first difference from `other`. */
function clip(line, other = "") {
  if (line.length <= SHOWN_CHARACTERS) return line;
  let same = 0;
  while (same < line.length && line[same] === other[same]) same += 1;
  const begin = Math.max(0, same - SHOWN_CHARACTERS / 4);
  const end = begin + SHOWN_CHARACTERS;
  return `${begin ? "…" : ""}${line.slice(begin, end)}${end < line.length ? "…" : ""}`;
}

/** Shows what changed from `before` to `after`. */
export function changes(before, after) {
  if (before === after) return h("p", {}, "The values are equal.");
  const compared = compare(...texts([before, after]).map((text) => text.split("\n")));
  const shown = excerpt(compared);
  if (!shown.length) return h("p", {}, "The fields are equal. Only their encoding differs.");
  const names = { "-": "removed", "+": "added", " ": "same" };
  const row = (at, index) => {
    const [kind, line] = compared[at];
    const other = { "-": compared[at + 1], "+": compared[at - 1] }[kind]?.[1];
    const isAfterGap = index > 0 && shown[index - 1] < at - 1;
    return h("span", { class: `${names[kind]}${isAfterGap ? " gap" : ""}` }, `${kind} ${clip(line, other)}\n`);
  };
  const rest = compared.slice(shown.at(-1) + 1).filter(([kind]) => kind !== " ").length;
  const more = rest > 0 && h("span", { class: "same gap" }, `and ${plural(rest, "more changed line")}`);
  return h("pre", { class: "value changes", tabindex: "0" }, shown.map(row), more);
}
