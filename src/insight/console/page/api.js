// Talks to the member: the JSON gateway and the console's own routes. Keys and values are strings with one character for
// each byte, as `atob` returns them.

const CALL_TIMEOUT = 15000;
const STATUS_TIMEOUT = 5000;
const HISTORY_TIMEOUT = 30000;

let token = null;

export const setToken = (value) => (token = value);

/** A failed request. `code` is the gRPC code, 0 if the member did not respond, and -1 for an HTTP error without JSON. */
export class Failure extends Error {
  constructor(message, code) {
    super(message);
    this.code = code;
  }

  /** Whether logging in may help. */
  get wantsLogin() {
    return this.code === 16 || /user name is empty|invalid auth token/.test(this.message);
  }

  /** Whether the member was unreachable or unavailable, as it is without a leader. */
  get isTransient() {
    return this.code === 0 || this.code === 14;
  }

  get isCompacted() {
    return /revision has been compacted/.test(this.message);
  }
}

/** The headers of each request. `Hasleader` makes it fail at once if there is no leader, instead of waiting for one. */
const headers = () => ({ "Grpc-Metadata-Hasleader": "true", ...(token && { Authorization: token }) });

const unreachable = () => new Failure("The member does not respond.", 0);

const refusal = ({ message, code }) => new Failure(message.replace(/^etcdserver: /, ""), code);

async function send(path, options) {
  try {
    return await fetch(path, { ...options, headers: headers() });
  } catch {
    throw unreachable();
  }
}

/** Parses the JSON body of a response. Throws a `Failure` for an error status or an incomplete body. */
async function read(response) {
  if (!response.ok) throw await failure(response);
  return response.json().catch(() => {
    throw unreachable();
  });
}

async function failure(response) {
  const text = await response.text().catch(() => "");
  try {
    return refusal(JSON.parse(text));
  } catch {
    const isOff = response.status === 404;
    return new Failure(isOff ? "The JSON gateway is off." : text.trim() || `HTTP status ${response.status}`, -1);
  }
}

/** Calls a method of the gateway, such as `kv/range`. */
export async function call(method, request) {
  const signal = AbortSignal.timeout(CALL_TIMEOUT);
  const response = await send(`v3/${method}`, { method: "POST", body: JSON.stringify(request), signal });
  return read(response);
}

/** Fetches the members with their reports, the metrics, and the load samples newer than `after` (Unix time in ms). */
export async function status(after) {
  return read(await send(`console/status?samples=${after}`, { signal: AbortSignal.timeout(STATUS_TIMEOUT) }));
}

/** Fetches a page of leases (`query` is empty or `from=ID`), or the first keys of one lease (`id=ID`). */
export async function leases(query) {
  return read(await send(`console/leases?${query}`, { signal: AbortSignal.timeout(CALL_TIMEOUT) }));
}

/** Yields the responses to a watch's create request until `signal` aborts it, and throws if the watch ends. It uses a
 * websocket, because all tabs of a browser share six connections for plain requests. */
export async function* watch(request, signal, progressMilliseconds = 0) {
  const url = new URL("v3/watch", document.baseURI);
  url.protocol = url.protocol.replace("http", "ws");
  const socket = new WebSocket(url, token ? ["Bearer", token] : []);
  const say = (message) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(message));
  const asking = progressMilliseconds && setInterval(() => say({ progress_request: {} }), progressMilliseconds);
  const arrived = [];
  let wake;
  socket.onopen = () => say({ create_request: request });
  socket.onmessage = ({ data }) => (arrived.push(data), wake());
  socket.onclose = () => wake();
  signal.addEventListener("abort", socket.onclose);
  try {
    while (!signal.aborted) {
      if (!arrived.length) {
        if (socket.readyState === WebSocket.CLOSED) throw unreachable();
        await new Promise((resolve) => (wake = resolve));
        continue;
      }
      const parsed = JSON.parse(arrived.shift());
      const { result } = parsed;
      if (!result) throw refusal(parsed.error ?? parsed);
      if (result.canceled) {
        const failure = refusal({ message: result.cancel_reason || "The member ended the watch.", code: 7 });
        throw Object.assign(failure, { compacted: Number(result.compact_revision ?? 0) });
      }
      yield result;
    }
  } finally {
    clearInterval(asking);
    signal.removeEventListener("abort", socket.onclose);
    socket.close();
  }
}

/** As the end of a range, this sorts after all keys, because no byte is as high. */
export const NO_END = "\u0100";

/** The end of the range of all keys that begin with `prefix`. */
export function prefixEnd(prefix) {
  let kept = prefix;
  while (kept.endsWith("\xff")) kept = kept.slice(0, -1);
  if (!kept) return NO_END;
  return kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
}

/** The fields of a request for the keys from `key` to before `end`. */
export const range = (key, end) => ({ key: btoa(key || "\0"), range_end: btoa(end === NO_END ? "\0" : end) });

/** The fields for a range of all keys that begin with `prefix`. */
export const prefixRange = (prefix) => range(prefix, prefixEnd(prefix));

/** Decodes a `KeyValue` from the gateway's JSON, which has bytes in base64 and numbers as strings. */
export function readKv(kv) {
  return {
    key: atob(kv.key ?? ""),
    value: atob(kv.value ?? ""),
    created: Number(kv.create_revision ?? 0),
    modified: Number(kv.mod_revision ?? 0),
    version: Number(kv.version ?? 0),
    lease: kv.lease ?? "0",
  };
}

/** Reads a key at `revision` (0: now). Returns `kv`, which is `null` for a missing key, and the store's current revision. */
export async function get(key, revision = 0) {
  const response = await call("kv/range", { key: btoa(key || "\0"), revision: String(revision) });
  const revisionNow = Number(response.header.revision);
  return { kv: response.kvs ? readKv(response.kvs[0]) : null, revision: revisionNow };
}

/** Runs `operation` if the key's `mod_revision` is still `modified` (0: the key must not exist). Otherwise `done` is false in the
 * result, and `kv` is the key as it is now, or `null` if it was deleted. */
export async function change(key, modified, operation) {
  const response = await call("kv/txn", {
    compare: [{ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: String(modified) }],
    success: [operation],
    failure: [{ request_range: { key: btoa(key) } }],
  });
  const revision = Number(response.header.revision);
  if (response.succeeded) return { done: true, revision };
  const kvs = response.responses?.[0]?.response_range?.kvs;
  return { done: false, revision, kv: kvs ? readKv(kvs[0]) : null };
}

/** Resolves to the key's events (`found`, the oldest first) since the revision `compacted`. Only the response to a progress
 * request shows that all of them have arrived. */
export async function events(key, compacted = 0) {
  const found = [];
  const request = { key: btoa(key), start_revision: String(compacted || 1) };
  try {
    for await (const result of watch(request, AbortSignal.timeout(HISTORY_TIMEOUT), 200)) {
      if (result.watch_id === "-1") return { found, compacted };
      for (const event of result.events ?? []) found.push({ ...readKv(event.kv), deleted: event.type === "DELETE" });
    }
  } catch (error) {
    if (error.compacted) return events(key, error.compacted);
    throw error;
  }
  throw unreachable();
}
