// Recognizes what Kubernetes' API servers store: protobuf after `k8s\0`, JSON for custom resources, and encrypted values.

import { brief, printable, text } from "./bytes.js";
import { h } from "./dom.js";
import { ago, number } from "./format.js";
import { KINDS } from "./kinds.js";
import { Reader, TooLarge } from "./protobuf.js";
import { yaml } from "./yaml.js";

const PROTOBUF = "k8s\0";
const ENCRYPTED = /^k8s:enc:([\w-]{1,32}):(v\d{1,3}):([\x21-\x39\x3b-\x7e]{0,128}):/;
const SHOWN_LABELS = 12;
const SHOWN_OWNERS = 3;

/** The type and the bytes of the object in a `runtime.Unknown`. `null` if the value is something else. */
function unwrap(value, reader) {
  const envelope = value.startsWith(PROTOBUF) ? reader.record(value.slice(PROTOBUF.length)) : null;
  const type = reader.record(envelope?.get(1));
  const parts = [type?.get(1), type?.get(2), envelope?.get(2)];
  if (parts.some((part) => typeof part !== "string")) return null;
  const [apiVersion, kind] = parts.slice(0, 2).map(printable);
  return apiVersion && kind ? { apiVersion, kind, raw: parts[2] } : null;
}

/** Runs `read` with a new reader. `null` if the value has too many fields. */
function bounded(read) {
  try {
    return read(new Reader());
  } catch (error) {
    if (error instanceof TooLarge) return null;
    throw error;
  }
}

function fromProtobuf(value) {
  const { apiVersion, kind, raw } = bounded((reader) => unwrap(value, reader)) ?? {};
  if (!kind) return null;
  const isKnown = KINDS.get(apiVersion)?.split(" ").includes(kind);
  const fields = bounded((reader) => reader.object(raw, isKnown ? kind : null));
  if (!fields) return { apiVersion, kind, note: "Its fields are damaged, or too many to show." };
  const metadata = fields.get("metadata");
  const written = () => yaml(new Map([["apiVersion", apiVersion], ["kind", kind], ...fields]));
  const whole = written();
  // Hide `managedFields` by default, as kubectl does: they are long, and come before the fields that matter.
  const hasManagedFields = metadata instanceof Map && metadata.delete("managedFields");
  const note = isKnown ? null : "The console has no names for the fields of this kind, so it shows their numbers.";
  return { apiVersion, kind, metadata, note, fields: hasManagedFields ? written() : whole, whole };
}

function fromJson(value) {
  if (value[0] !== "{" || !value.includes('"apiVersion"')) return null;
  try {
    const { apiVersion, kind, metadata } = JSON.parse(text(value));
    return typeof apiVersion === "string" && typeof kind === "string" ? { apiVersion, kind, metadata } : null;
  } catch {
    return null;
  }
}

/**
 * The Kubernetes object in a value, or `null`. It has `kind`, and may have `apiVersion`, `metadata` and a `note` for the user.
 * For protobuf, `whole` is the object as YAML, and `fields` is that YAML without `managedFields`.
 */
export function object(value) {
  const [, provider, version, key] = ENCRYPTED.exec(value) ?? [];
  if (!provider) return fromProtobuf(value) ?? fromJson(value);
  const note = `The API server has encrypted it with ${provider} ${version} and "${key}". The members do not have the key.`;
  return { kind: "Encrypted object", note };
}

/** The kind of a protobuf or encrypted Kubernetes object, without decoding its fields. `null` for any other value. */
export function kindOf(value) {
  if (ENCRYPTED.test(value)) return "Encrypted object";
  const kind = bounded((reader) => unwrap(value, Object.assign(reader, { left: 16 })))?.kind;
  return kind ? brief(kind) : null;
}

/** Whether a value is a Secret that is not encrypted. */
export const isSecret = (value) => (kindOf(value) ?? fromJson(value)?.kind) === "Secret";

/** Reads a field of Kubernetes metadata: a `Map` from protobuf or an object from JSON. The result may have any type. */
const field = (from, name) => (from instanceof Map ? from.get(name) : from?.[name]);
const string = (value) => (typeof value === "string" ? brief(value) : "");

function labels(found) {
  const all = found instanceof Map ? [...found] : found && typeof found === "object" ? Object.entries(found) : [];
  const chip = ([name, value]) => h("span", { class: "chip mono" }, `${brief(name)}=${string(value)}`);
  const rest = all.length - SHOWN_LABELS;
  return all.length ? [...all.slice(0, SHOWN_LABELS).map(chip), rest > 0 ? `and ${number(rest)} more` : ""] : "";
}

function owners(found) {
  const owner = (one) => `${string(field(one, "kind"))} ${string(field(one, "name"))}`;
  return Array.isArray(found) ? found.slice(0, SHOWN_OWNERS).map(owner).join(", ") : "";
}

function time(found) {
  const seconds = Date.parse(string(found)) / 1000;
  return Number.isNaN(seconds) ? "" : `${string(found)}, ${ago(seconds, Date.now())}`;
}

/** The kind and the main metadata of an `object`. */
export function summary({ apiVersion, kind, metadata, note }) {
  const facts = Object.entries({
    Namespace: string(field(metadata, "namespace")),
    Created: time(field(metadata, "creationTimestamp")),
    Deletion: time(field(metadata, "deletionTimestamp")),
    Owner: owners(field(metadata, "ownerReferences")),
    Labels: labels(field(metadata, "labels")),
  }).filter(([, value]) => value);
  const title = [h("strong", {}, brief(kind)), " ", string(field(metadata, "name"))];
  return h(
    "div",
    { class: "object" },
    h("p", {}, title, " ", h("span", { class: "note" }, string(apiVersion))),
    facts.length > 0 &&
      h(
        "dl",
        {},
        facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
      ),
    note && h("p", { class: "note" }, note),
  );
}
