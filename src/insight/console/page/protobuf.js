// Reads protobuf messages, with the names of `kinds.js` or by field number. The work is bounded for any input.
//
// A message becomes a `Map` and a list an array. Text is a string, other bytes are `Binary`, and numbers are `BigInt`.

import { printable } from "./bytes.js";
import { MESSAGES } from "./kinds.js";

/** The most protobuf fields that a `Reader` parses, including those of bytes that turn out not to be a message. */
const FIELDS_MAX = 100_000;
/** Messages that are nested more deeply than this are shown as text or bytes. */
const DEPTH_MAX = 24;
const FIELD_NUMBER_MAX = 2 ** 29 - 1;
const [VARINT, FIXED_64, DELIMITED, FIXED_32] = [0, 1, 2, 5];

export class Binary {
  constructor(bytes) {
    this.bytes = bytes;
  }
}

/** Thrown if a value has more than `FIELDS_MAX` fields. */
export class TooLarge extends Error {}

/** The fields of each message by number. */
const SCHEMAS = new Map(
  MESSAGES.trim()
    .split(/\n(?! )/)
    .map((line) => {
      const [message, ...fields] = line.split(/\s+/);
      let number = 0;
      const entry = (field) => {
        const [, given, name, mark, type = "string"] = /^(?:(\d+)=)?([\w.]+)(\[\]|\{\}|!)?(?::(\w+))?$/.exec(field);
        number = given ? Number(given) : number + 1;
        return [number, { name, mark, type }];
      };
      return [message, new Map(fields.map(entry))];
    }),
);

const textOrBinary = (bytes) => printable(bytes) ?? new Binary(bytes);

export class Reader {
  left = FIELDS_MAX;

  /** The fields of a message as `[number, value]`: bytes or a `BigInt`. `null` if the bytes are not a message. */
  split(bytes) {
    const fields = [];
    let at = 0;
    const varint = () => {
      let value = 0n;
      for (let shift = 0n; shift < 70n && at < bytes.length; shift += 7n) {
        const byte = bytes.charCodeAt(at++);
        value |= BigInt(byte & 127) << shift;
        if (byte < 128) return BigInt.asIntN(64, value);
      }
      return null;
    };
    const take = (length) => (length >= 0 && at + length <= bytes.length ? bytes.slice(at, (at += length)) : null);
    const fixed = (length) => {
      const taken = take(length);
      return taken && [...taken].reduceRight((sum, byte) => (sum << 8n) | BigInt(byte.charCodeAt(0)), 0n);
    };
    const readers = {
      [VARINT]: varint,
      [FIXED_64]: () => fixed(8),
      [DELIMITED]: () => take(Number(varint() ?? -1)),
      [FIXED_32]: () => fixed(4),
    };
    while (at < bytes.length) {
      if ((this.left -= 1) < 0) throw new TooLarge();
      const tag = varint() ?? 0n;
      const [number, value] = [Number(tag >> 3n), readers[tag & 7n]?.()];
      if (number < 1 || number > FIELD_NUMBER_MAX || value == null) return null;
      fields.push([number, value]);
    }
    return fields;
  }

  /** The last value of each field of a small message, by number. `null` if the bytes are not a message. */
  record(bytes) {
    const fields = typeof bytes === "string" ? this.split(bytes) : null;
    return fields && new Map(fields);
  }

  /** A message. `schema` has its fields by number; others are named `#number`. `null` if the bytes are not a message. */
  message(bytes, schema, depth = 0) {
    const fields = depth < DEPTH_MAX ? this.split(bytes) : null;
    if (!fields) return null;
    const found = new Map();
    const within = (name, empty) => found.get(name) ?? found.set(name, empty).get(name);
    const numbered = new Map();
    const unnamed = (number, raw) =>
      (numbered.get(number) ?? numbered.set(number, []).get(number)).push(this.guess(raw, depth));
    for (const [number, raw] of fields) {
      const { name, mark, type } = schema?.get(number) ?? {};
      if (!name) unnamed(number, raw);
      else if (mark === "[]") within(name, []).push(this.value(raw, type, depth));
      else if (mark === "{}") {
        const entry = this.record(raw);
        const key = entry?.get(1) ?? "";
        if (!entry || typeof key !== "string" || printable(key) == null) unnamed(number, raw);
        else within(name, new Map()).set(printable(key), this.value(entry.get(2) ?? "", type, depth));
      } else {
        const value = this.value(raw, type, depth);
        // Hide fields with a zero value: Kubernetes encodes most fields even if they are not set.
        const isUnset = value === "" || value === 0n || value === false;
        if (name === "..." && value instanceof Map) value.forEach((inner, key) => found.set(key, inner));
        else if (value != null && (!isUnset || mark === "!")) found.set(name, value);
      }
    }
    for (const [number, values] of numbered) found.set(`#${number}`, values.length === 1 ? values[0] : values);
    return found;
  }

  /** Decodes a field as `type`. If the bytes do not fit it, their type is guessed. `null` for an unset time. */
  value(raw, type, depth) {
    if (typeof raw !== "string") return type === "bool" ? raw !== 0n : raw;
    if (type === "string" || type === "bytes") return textOrBinary(raw);
    if (type === "time" && raw === "") return null;
    const known = SCHEMAS.has(type) ? this.message(raw, SCHEMAS.get(type), depth + 1) : this.wrapped(raw, type);
    return known ?? this.guess(raw, depth);
  }

  /** Decodes a message that Kubernetes' JSON has as one value: quantity, raw, port or time. `null` for anything else. */
  wrapped(raw, type) {
    const fields = this.record(raw);
    if (!fields) return null;
    const textAt = (number) => (typeof fields.get(number) === "string" ? textOrBinary(fields.get(number)) : null);
    if (type === "quantity" || type === "raw") return textAt(1);
    if (type === "port") return fields.get(1) === 1n ? textAt(3) : Number(fields.get(2) ?? 0);
    if (type !== "time") return null;
    const date = new Date(Number(fields.get(1) ?? 0) * 1000);
    const microseconds = Math.floor(Number(fields.get(2) ?? 0) / 1000);
    if (Number.isNaN(date.getTime())) return null;
    return date.toISOString().replace(".000", microseconds > 0 ? `.${String(microseconds).padStart(6, "0")}` : "");
  }

  /** Decodes a field of unknown type. Text that begins with `\n` is tried as a message first: that byte is field 1's tag. */
  guess(raw, depth) {
    if (typeof raw !== "string") return raw;
    const decoded = printable(raw);
    if (decoded != null && raw[0] !== "\n") return decoded;
    return this.message(raw, null, depth + 1) ?? decoded ?? new Binary(raw);
  }

  /** Decodes a Kubernetes object. If `kinds.js` lacks `kind`, only the metadata get field names. `null` if it is malformed. */
  object(bytes, kind) {
    return this.message(bytes, SCHEMAS.get(kind) ?? new Map([[1, { name: "metadata", type: "ObjectMeta" }]]));
  }
}
