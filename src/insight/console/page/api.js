// Talks to the member: the JSON gateway and the console's own routes. Keys and values are strings with one character for
// each byte, as `atob` returns them.

const CALL_TIMEOUT = 15000;
const STATUS_TIMEOUT = 5000;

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

  get isCompacted() {
    return /revision has been compacted/.test(this.message);
  }
}

/** The headers of each request. `Hasleader` makes it fail at once if there is no leader, instead of waiting for one. */
const headers = () => ({ "Grpc-Metadata-Hasleader": "true", ...(token && { Authorization: token }) });

const unreachable = () => new Failure("The member does not respond.", 0);

async function send(path, options) {
  try {
    return await fetch(path, { ...options, headers: headers() });
  } catch (error) {
    if (options.signal?.aborted && options.signal.reason?.name !== "TimeoutError") throw error;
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
    const { message, code } = JSON.parse(text);
    return new Failure(message.replace(/^etcdserver: /, ""), code);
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

/** Yields the responses of a stream until it ends or `signal` aborts it. */
export async function* stream(method, requests, signal) {
  const body = requests.map((request) => JSON.stringify(request)).join("\n");
  const response = await send(`v3/${method}`, { method: "POST", body, signal });
  if (!response.ok) throw await failure(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    let chunk;
    try {
      chunk = await reader.read();
    } catch (error) {
      if (signal.aborted) return;
      throw new Failure("The connection to the member broke.", 0);
    }
    if (chunk.done) return;
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    for (const line of lines.filter(Boolean)) {
      const { result, error } = JSON.parse(line);
      if (error) throw new Failure(error.message.replace(/^etcdserver: /, ""), error.code);
      yield result;
    }
  }
}

/** The end of the range of all keys that begin with `prefix`. */
export function prefixEnd(prefix) {
  let kept = prefix;
  while (kept.endsWith("\xff")) kept = kept.slice(0, -1);
  if (!kept) return "\0";
  return kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
}

/** The fields for a range of all keys that begin with `prefix`. */
export function prefixRange(prefix) {
  return { key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)) };
}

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

/** Resolves to the key's events (`found`, the oldest first) since the revision `compacted`. Uses a websocket, since only a
 * progress request on the open watch shows that all events have arrived. */
export function events(key) {
  const found = [];
  let compacted = 0;
  return new Promise((resolve, reject) => {
    const url = new URL("v3/watch", document.baseURI);
    url.protocol = url.protocol.replace("http", "ws");
    const socket = new WebSocket(url, token ? ["Bearer", token] : []);
    const say = (message) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(message));
    const watch = () => say({ create_request: { key: btoa(key), start_revision: String(compacted || 1) } });
    const asking = setInterval(() => say({ progress_request: {} }), 200);
    const end = (settle, value) => {
      clearInterval(asking);
      clearTimeout(late);
      socket.close();
      settle(value);
    };
    const late = setTimeout(() => end(reject, unreachable()), 30000);
    socket.onopen = watch;
    socket.onclose = () => end(reject, unreachable());
    socket.onmessage = ({ data }) => {
      const { result, error } = JSON.parse(data);
      if (error) return end(reject, new Failure(error.message, error.code));
      if (result.compact_revision) {
        compacted = Number(result.compact_revision);
        return watch();
      }
      if (result.canceled) return end(reject, new Failure(result.cancel_reason, 7));
      if (result.watch_id === "-1") return end(resolve, { found, compacted });
      for (const event of result.events ?? []) found.push({ ...readKv(event.kv), deleted: event.type === "DELETE" });
    };
  });
}
