// The page of users and roles. `root` sees all of them. Other users see only themselves and their own roles.

import { to } from "./address.js";
import { NO_END, call, prefixEnd } from "./api.js";
import { brief, name } from "./bytes.js";
import { button, h, message, table } from "./dom.js";
import { explain } from "./failure.js";
import { number, plural } from "./format.js";
import { permissionsOf, rolesOf } from "./permissions.js";
import { session } from "./session.js";

/** Users or roles that a table loads at a time. Each row costs a request. */
const PAGE_ROWS = 50;
const SHOWN_ITEMS = 100;

/** The first `SHOWN_ITEMS` items, rendered by `show`, and a count of the rest. The text `none` if there are no items. */
function some(items, show, none) {
  const rest = items.length - SHOWN_ITEMS;
  const note = items.length ? rest > 0 && `and ${number(rest)} more` : none;
  return [...items.slice(0, SHOWN_ITEMS).map(show), note ? h("span", { class: "muted" }, note) : ""];
}

function keys({ key, end }) {
  const link = (page, label) => h("a", { class: "mono", href: to(page, key) }, label);
  if (end === `${key}\0`) return [link("key", name(key))];
  if (key <= "\0" && end === NO_END) return [h("a", { href: to("keys") }, "all keys")];
  if (end === prefixEnd(key)) return ["keys that begin with ", link("keys", name(key))];
  const mono = (bound) => h("span", { class: "mono" }, name(bound));
  return end === NO_END ? ["keys from ", mono(key), " on"] : ["keys from ", mono(key), " to before ", mono(end)];
}

function permission(granted) {
  const access = [granted.reads && "read", granted.writes && "write"].filter(Boolean).join(" and ");
  return h("div", {}, h("strong", {}, access), " ", keys(granted));
}

const roleCell = async (user) => some(await rolesOf(user), (role) => h("span", { class: "chip" }, brief(role)), "none");
const permissionCell = async (role) => some(await permissionsOf(role), permission, "none");

/** A table with a row for each name, a page at a time. `describe` reads the second cell. */
function section(noun, columns, names, describe) {
  const { element, body } = table("names", columns);
  const rest = button("Show more", more);
  function more() {
    for (const one of names.slice(body.children.length, body.children.length + PAGE_ROWS)) {
      const cell = h("td", {}, "…");
      body.append(h("tr", {}, h("th", { scope: "row" }, brief(one)), cell));
      describe(one).then(
        (children) => cell.replaceChildren(...children),
        (error) => cell.replaceChildren(error.message),
      );
    }
    rest.hidden = body.children.length === names.length;
  }
  more();
  return h(
    "section",
    {},
    h("h2", {}, plural(names.length, noun)),
    names.length > 0 && element,
    h("div", { class: "end" }, rest),
  );
}

async function read() {
  const { enabled } = await call("auth/status", {});
  if (!enabled || !session.user || session.status?.root) {
    const [{ users = [] }, { roles = [] }] = await Promise.all([
      call("auth/user/list", {}),
      call("auth/role/list", {}),
    ]);
    return { users, roles, note: !enabled && "Authentication is disabled: every client may read and change all keys." };
  }
  const note = "These are your own roles. Only a user with the role root sees the others.";
  return { users: [session.user], roles: await rolesOf(session.user), note };
}

export function open(content) {
  const place = h("div", { class: "sections" });
  async function show() {
    place.replaceChildren(h("p", { class: "muted" }, "Reading …"));
    try {
      const { users, roles, note } = await read();
      place.replaceChildren(
        note ? message("info", note) : "",
        section("user", ["User", "Roles"], users, roleCell),
        section("role", ["Role", "Permissions"], roles, permissionCell),
      );
    } catch (error) {
      place.replaceChildren(explain(error, show));
    }
  }
  content.append(h("h1", {}, "Users and roles"), place);
  show();
  return { close() {} };
}
