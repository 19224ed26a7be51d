// The permissions of the logged-in user. They only decide what the page offers: the member checks each request itself.

import { to } from "./address.js";
import { call } from "./api.js";
import { name } from "./bytes.js";
import { h } from "./dom.js";
import { session } from "./session.js";

/** The names of a user's roles. */
export const rolesOf = async (user) => (await call("auth/user/get", { name: user })).roles ?? [];

/** The permissions of a role. `end` is empty for a single key, and `\0` for all keys from `key` on. */
export async function permissionsOf(role) {
  const { perm = [] } = await call("auth/role/get", { role });
  return perm.map(({ key = "", range_end: end = "", permType: type = "READ" }) => ({
    key: atob(key),
    end: atob(end),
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
  const covers = ({ key: begin, end }) =>
    key == null || (end ? key >= begin && (end === "\0" || key < end) : key === begin);
  return own().then(
    (permissions) => permissions.some((permission) => permission.writes && covers(permission)),
    () => true,
  );
}

/** A list of links to the keys and prefixes that the user may read. It fills once the permissions are fetched. */
export function allowed() {
  const list = h("ul", { class: "entries" });
  const link = ({ key, end }) =>
    h(
      "a",
      { class: end ? "folder" : "leaf", href: to(end ? "keys" : "key", key) },
      h("span", {}, name(key)),
      h("span", { class: "note" }, "allowed by your roles"),
    );
  const show = (found) => list.append(...found.filter(({ reads }) => reads).map((one) => h("li", {}, link(one))));
  // If the permissions cannot be fetched, the list stays empty. The caller still shows its "no permission" message.
  if (session.user) own().then(show, () => {});
  return list;
}
