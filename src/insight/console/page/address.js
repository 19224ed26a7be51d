// The addresses of the page's parts, such as `#/keys//registry/pods/`.

const escape = (bytes) =>
  bytes.replace(/[^\w/.~:@!$'()*,;=-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

const unescape = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

/** The URL fragment that opens `page` at `key`, and searches below that key for the text `wanted`. */
export function to(page, key = "", wanted = "") {
  return `#/${page}/${escape(key)}${wanted && `?search=${escape(wanted)}`}`;
}

/** The page, the key and the search in the current address. */
export function here() {
  const [, page = "", rest = ""] = /^#\/(\w*)\/?(.*)$/s.exec(location.hash) ?? [];
  const [key, wanted = ""] = rest.split("?search=").map(unescape);
  return { page, key, wanted };
}
