// Converts between bytes and text. Bytes are strings with one character for each byte.

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** The most characters of a key that are shown. Keys can have megabytes. */
const NAME_CHARACTERS_MAX = 2000;
const BRIEF_CHARACTERS_MAX = 256;

function octets(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at += 1) array[at] = bytes.charCodeAt(at);
  return array;
}

/** Decodes UTF-8. `null` if the bytes are not valid UTF-8. */
export function text(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  try {
    return strict.decode(octets(bytes));
  } catch {
    return null;
  }
}

/** Decodes UTF-8. `null` if it is invalid, or has control characters other than tabs and line ends. */
export function printable(bytes) {
  const decoded = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/.test(bytes) ? null : text(bytes);
  return decoded == null || /[\x80-\x9f]/.test(decoded) ? null : decoded;
}

/** The UTF-8 bytes of a text. */
export function encode(string) {
  return Array.from(new TextEncoder().encode(string), (octet) => String.fromCharCode(octet)).join("");
}

function escape(character) {
  const code = character.codePointAt(0).toString(16);
  return code.length > 2 ? `\\u{${code}}` : `\\x${code.padStart(2, "0")}`;
}

/** Escapes the characters of a text that are invisible or change the direction of writing. */
export const visible = (string) =>
  string.replace(/[\0-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g, escape);

const cut = (string, length) => (string.length > length ? `${string.slice(0, length)}…` : string);

/** A text of any length as one short line. */
export const brief = (string) => visible(cut(string, BRIEF_CHARACTERS_MAX));

/** A key as one line of limited length. Escapes invisible characters, and all bytes beyond ASCII if it is not UTF-8. */
export function name(bytes) {
  const decoded = text(bytes);
  if (decoded != null) return visible(cut(decoded, NAME_CHARACTERS_MAX));
  return cut(bytes, NAME_CHARACTERS_MAX).replace(/[\0-\x1f\x7f-\xff]/g, escape);
}

export const toHex = (bytes) => Array.from(bytes, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");

/** Parses pairs of hex digits, and ignores white space. `null` for any other input. */
export function fromHex(string) {
  const digits = string.replace(/\s+/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}
