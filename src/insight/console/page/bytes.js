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

const escapeByte = (byte) => `\\x${toHex(byte)}`;
const escape = (character) => (character < "\x80" ? escapeByte(character) : `\\u{${character.charCodeAt(0).toString(16)}}`);

/** Escapes the characters of a text that are invisible or change the direction of writing. */
export const visible = (string) =>
  string.replace(/[\0-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g, escape);

const cut = (string, length) => (string.length > length ? `${string.slice(0, length)}…` : string);

/** A text of any length as one short line. */
export const brief = (string) => visible(cut(string, BRIEF_CHARACTERS_MAX));

/** The escapes in names. Others are ordinary text, such as the `\x2d` in the names of systemd's units. */
const ESCAPES = /\\(?:x([0189a-f][0-9a-f]|5c|7f)|u\{([0-9a-f]{2,4})\})/gi;

/** A key as one line that `unspell` reads back. Escapes invisible characters, and all bytes beyond ASCII if it is not UTF-8. */
export function spell(bytes) {
  const plain = bytes.replace(ESCAPES, (literal) => `\\x5c${literal.slice(1)}`);
  const decoded = text(plain);
  return decoded == null ? plain.replace(/[\0-\x1f\x7f-\xff]/g, escapeByte) : visible(decoded);
}

/** The bytes of a typed key. */
export const unspell = (typed) =>
  encode(typed).replace(ESCAPES, (_, byte, character) =>
    byte ? fromHex(byte) : encode(String.fromCharCode(parseInt(character, 16))),
  );

/** A key as one line of limited length. */
export const name = (bytes) => cut(spell(bytes), NAME_CHARACTERS_MAX);

export const toHex = (bytes) => Array.from(bytes, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");

/** Parses pairs of hex digits, and ignores white space. `null` for any other input. */
export function fromHex(string) {
  const digits = string.replace(/\s+/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}
