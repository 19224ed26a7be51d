// The permissions of the logged-in user. They only decide what the page offers: the member checks each request itself.

import { NO_END, call, prefixEnd } from "./api.js";
import { session } from "./session.js";

/** The names of a user's roles. */
export const rolesOf = async (user) => (await call("auth/user/get", { name: user })).roles ?? [];

/** The permissions of a role. Each covers the keys from `key` to before `end`. */
export async function permissionsOf(role) {
  const { perm = [] } = await call("auth/role/get", { role });
  return perm.map(({ key = "", range_end: end = "", permType: type = "READ" }) => ({
    key: atob(key),
    end: end === btoa("\0") ? NO_END : atob(end) || `${atob(key)}\0`,
    reads: type !== "WRITE",
    writes: type !== "READ",
  }));
}

let known = null;

/** The permissions of the user who is logged in. They are read again when users or roles have changed. */
function own() {
  const version = JSON.stringify([session.user, session.metrics?.sum("etcd_debugging_auth_revision")]);
  if (known?.version !== version) {
    const read = rolesOf(session.user).then((roles) => Promise.all(roles.map(permissionsOf)));
    known = { version, permissions: read.then((granted) => granted.flat()) };
    known.permissions.catch(() => (known = null));
  }
  return known.permissions;
}

/** Whether the user may change `key`, or at least one key if it is omitted. True if the permissions cannot be read. */
export async function mayWrite(key) {
  const { status, user } = session;
  if (!status?.authentication || status.root) return true;
  if (!user) return false;
  const covers = ({ key: begin, end }) => key == null || (key >= begin && key < end);
  return own().then(
    (permissions) => permissions.some((permission) => permission.writes && covers(permission)),
    () => true,
  );
}

/** The ranges below `prefix` that the user may read, in order and without overlaps. If there are none or they are unknown, the
 * result is the whole prefix, so that the member decides. */
export async function readable(prefix) {
  const whole = { key: prefix, end: prefixEnd(prefix) };
  const granted = session.user && !session.status?.root ? await own().catch(() => []) : [];
  const ranges = [];
  for (const { key, end } of granted.filter(({ reads }) => reads).sort((a, b) => (a.key < b.key ? -1 : 1))) {
    const last = ranges.at(-1);
    const part = { key: [key, last?.end ?? whole.key].sort()[1], end: [end, whole.end].sort()[0] };
    if (part.key >= part.end) continue;
    if (part.key === last?.end) last.end = part.end;
    else ranges.push(part);
  }
  return ranges.length ? ranges : [whole];
}
