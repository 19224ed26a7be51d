// The lines that differ between two values. The work is bounded for any values.

import { printable } from "./bytes.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { object } from "./kubernetes.js";
import { dump, indented } from "./value.js";

/** The work for an exact diff. Beyond it, everything from the first to the last change is marked. */
const STEPS_MAX = 4_000_000;
const CONTEXT_LINES = 2;
const SHOWN_LINES = 1000;
/** In a longer line, the unchanged stretches are shortened to this many characters. */
const SHOWN_CHARACTERS = 200;

/** Converts two values to texts for a diff, both in the same form: YAML, indented JSON, plain text or a hex dump. */
function texts(values) {
  const [a, b] = values.map(object);
  if (a?.fields && b?.fields) return a.fields === b.fields ? [a.whole, b.whole] : [a.fields, b.fields];
  const decoded = values.map(printable);
  if (decoded.includes(null)) return values.map(dump);
  const json = decoded.map(indented);
  return json.includes(null) || json[0] === json[1] ? decoded : json;
}

/** The diff of two lists by Myers' algorithm, as `[mark, item]` pairs. The mark is `-` (only in `a`), `+` (only in `b`) or a
 * space. `null` if it takes more than `steps`. */
function align(a, b, steps) {
  // `reach[edits][removed]` is how far into `a` a path with so many edits and removals among them gets.
  const reach = [];
  const endsWithRemoval = (edits, removed) =>
    removed === edits || (removed > 0 && reach[edits - 1][removed - 1] >= reach[edits - 1][removed]);
  const begin = (edits, removed) =>
    edits && (endsWithRemoval(edits, removed) ? reach[edits - 1][removed - 1] + 1 : reach[edits - 1][removed]);
  function trace(edits, removed) {
    const found = [];
    for (; edits >= 0; edits -= 1) {
      const from = begin(edits, removed);
      for (let at = reach[edits][removed] - 1; at >= from; at -= 1) found.push([" ", a[at]]);
      if (!edits) break;
      if (!endsWithRemoval(edits, removed)) found.push(["+", b[from + edits - 2 * removed - 1]]);
      else (found.push(["-", a[from - 1]]), (removed -= 1));
    }
    return found.reverse();
  }
  for (let edits = 0; steps > 0; edits += 1) {
    reach.push(new Int32Array(edits + 1));
    for (let removed = 0; removed <= edits && steps > 0; removed += 1) {
      const [from, shift] = [begin(edits, removed), edits - 2 * removed];
      let at = from;
      while (at < a.length && at + shift < b.length && a[at] === b[at + shift]) at += 1;
      reach[edits][removed] = at;
      if (at === a.length && at + shift === b.length) return trace(edits, removed);
      steps -= at - from + 1;
    }
  }
  return null;
}

/** Like `align`, with a coarser result instead of none. Equal items at both ends cost little. */
function compare(a, b, steps) {
  const shortest = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shortest && a[head] === b[head]) head += 1;
  while (head + tail < shortest && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  const [removed, added] = [a, b].map((items) => items.slice(head, items.length - tail));
  const marked = (kind, items) => items.map((item) => [kind, item]);
  const middle = align(removed, added, steps) ?? marked("-", removed).concat(marked("+", added));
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

const shorten = (same) =>
  same.length > SHOWN_CHARACTERS ? `${same.slice(0, SHOWN_CHARACTERS / 2)}…${same.slice(-SHOWN_CHARACTERS / 2)}` : same;

/** Compares the words of adjacent changed lines, given by their indexes. Returns for each index the parts of its line, in which
 * the changed words are marked, and only the others are shortened. */
function markWords(compared, indexes, steps) {
  const sides = ["-", "+"].map((kind) => indexes.filter((at) => compared[at][0] === kind));
  const words = (side) => side.map((at) => `${compared[at][1]}\n`).join("").match(/\b\w{1,30}\b|./gsu) ?? [];
  const aligned = compare(...sides.map(words), steps);
  const part = ({ kind, text }) => (kind === " " ? shorten(text) : h("mark", {}, text));
  return sides.flatMap((side, nth) => {
    const lines = [[]];
    for (const [kind, word] of aligned.filter(([kind]) => kind !== "+-"[nth])) {
      const last = lines.at(-1).at(-1);
      if (word === "\n") lines.push([]);
      else if (last?.kind === kind) last.text += word;
      else lines.at(-1).push({ kind, text: word });
    }
    return side.map((at, line) => [at, lines[line].map(part)]);
  });
}

/** The parts of the `shown` lines that belong to a change with a long line, by their indexes. */
function longChanges(compared, shown) {
  const blocks = [];
  for (const at of shown.filter((at) => compared[at][0] !== " ")) {
    if (blocks.at(-1)?.at(-1) === at - 1) blocks.at(-1).push(at);
    else blocks.push([at]);
  }
  const long = blocks.filter((block) => block.some((at) => compared[at][1].length > SHOWN_CHARACTERS));
  return new Map(long.flatMap((block) => markWords(compared, block, STEPS_MAX / long.length)));
}

/** Shows what changed from `before` to `after`. */
export function changes(before, after) {
  if (before === after) return h("p", {}, "The values are equal.");
  const compared = compare(...texts([before, after]).map((text) => text.split("\n")), STEPS_MAX);
  const shown = excerpt(compared);
  if (!shown.length) return h("p", {}, "The fields are equal. Only their encoding differs.");
  const names = { "-": "removed", "+": "added", " ": "same" };
  const marked = longChanges(compared, shown);
  const row = (at, index) => {
    const [kind, line] = compared[at];
    const parts = marked.get(at) ?? shorten(line);
    const isAfterGap = index > 0 && shown[index - 1] < at - 1;
    return h("span", { class: `${names[kind]}${isAfterGap ? " gap" : ""}` }, `${kind} `, parts, "\n");
  };
  const rest = compared.slice(shown.at(-1) + 1).filter(([kind]) => kind !== " ").length;
  const more = rest > 0 && h("span", { class: "same gap" }, `and ${plural(rest, "more changed line")}`);
  return h("pre", { class: "value changes", tabindex: "0" }, shown.map(row), more);
}
