// Writes what `protobuf.js` has read in the style of YAML, for people to read.

import { visible } from "./bytes.js";
import { Binary } from "./protobuf.js";

/** Whether a string needs no quotes in YAML: it does not look like a number, a boolean, null or YAML syntax. */
const isPlain = (string) =>
  /^[\w/][\w ./:@=+,()-]*$/.test(string) && !/: |[: ]$|^(true|false|null|\d[\d.]*)$/i.test(string);

const quoted = (string) => (isPlain(string) ? string : visible(JSON.stringify(string)));

function scalar(value) {
  if (typeof value === "string") return quoted(value);
  if (value instanceof Binary) return `!!binary ${btoa(value.bytes)}`;
  return value instanceof Map ? "{}" : String(value);
}

/** Texts with more lines are written as one quoted line, since each line would be indented. */
const BLOCK_LINES_MAX = 5000;

/** Appends `value` to `lines`, after `head`: a name with its colon, or a list's dash. Nested lines begin with `indent`. */
function write(lines, head, value, indent) {
  const block = typeof value === "string" && value.includes("\n") && value.split("\n", BLOCK_LINES_MAX + 1);
  if (value instanceof Map && value.size) {
    const isItem = head.endsWith("-");
    if (!isItem) lines.push(head);
    fields(lines, value, indent, isItem ? `${head} ` : indent);
  } else if (Array.isArray(value)) {
    lines.push(head);
    for (const item of value) write(lines, `${indent}-`, item, `${indent}  `);
  } else if (block && block.length <= BLOCK_LINES_MAX && lines.length < 10 * BLOCK_LINES_MAX) {
    const isEnded = block.at(-1) === "";
    lines.push(`${head} ${isEnded ? "|" : "|-"}`);
    for (const line of isEnded ? block.slice(0, -1) : block) lines.push(indent + line);
  } else lines.push(`${head} ${scalar(value)}`);
}

function fields(lines, message, indent, first) {
  for (const [name, value] of message) {
    write(lines, `${first}${/^#\d+$/.test(name) ? name : quoted(name)}:`, value, `${indent}  `);
    first = indent;
  }
}

/** Formats a decoded protobuf message (a `Map`) as YAML. */
export function yaml(message) {
  const lines = [];
  fields(lines, message, "", "");
  return lines.join("\n");
}
