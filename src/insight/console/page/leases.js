// The page of leases: a list, or one lease with its keys. Ids are shown in hex, as `urdctl` has them.

import { to } from "./address.js";
import { call, leases } from "./api.js";
import { name } from "./bytes.js";
import { button, h, message, morph, table } from "./dom.js";
import { explain } from "./failure.js";
import { number, period, plural } from "./format.js";
import { isCutOff } from "./session.js";

const REFRESH_MILLISECONDS = 3000;
const ONLY_ROOT = "Only a user with the role root sees";

/** Formats a lease id as 16 characters of hex, as `etcdctl` does. The gateway sends it as a signed decimal number. */
export const leaseName = (id) => (BigInt(id) < 0n ? `-${(-BigInt(id)).toString(16).padStart(15, "0")}` : BigInt(id).toString(16).padStart(16, "0"));

/** Converts a lease id from hex to the gateway's signed decimal form. `null` unless it is 1 to 16 hex digits, with or without a minus sign. */
function parse(hex) {
  const [, minus, digits] = /^(-?)([0-9a-f]{1,16})$/i.exec(hex) ?? [];
  return digits ? BigInt.asIntN(64, BigInt(`0x${digits}`) * (minus ? -1n : 1n)).toString() : null;
}

const timeToLive = (id) => call("lease/timetolive", { ID: id });
const remaining = ({ TTL: left = 0 }) => (Number(left) < 0 ? "ended" : period(Number(left)));

/** A link to a key. If the server has truncated the key (`cut`), the link lists the keys with that prefix. */
function keyLink({ key: encoded, cut }, attributes) {
  const key = atob(encoded);
  return h("a", { href: to(cut ? "keys" : "key", key), ...attributes }, h("span", {}, name(key), cut ? "…" : ""));
}

async function row({ id, granted_ttl: granted, count, more, first }) {
  // The remaining TTL needs a separate request, since only the leader knows it.
  const left = isCutOff() ? "unknown" : await timeToLive(id).then(remaining, () => "unknown");
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, h("a", { class: "mono", href: to("leases", leaseName(id)) }, leaseName(id))),
    h("td", { "data-label": "TTL" }, period(Number(granted))),
    h("td", { "data-label": "Remaining" }, left),
    h("td", { "data-label": "Keys" }, `${more ? "over " : ""}${number(count)}`),
    h("td", { class: "first" }, first && keyLink(first, { class: "mono" })),
  );
}

/** The first `pages` pages of leases. */
async function list(pages, onmore) {
  const { element, body } = table("leases", ["Lease", "TTL", "Remaining", "Keys", "First key"]);
  let query = "";
  try {
    for (let page = 0; page < pages && query != null; page += 1) {
      const { leases: found, next } = await leases(query);
      body.append(...(await Promise.all(found.map(row))));
      query = next == null ? null : `from=${next}`;
    }
  } catch (error) {
    if (error.code !== 7) throw error;
    return message("info", `${ONLY_ROOT} all leases. You can open a lease by its id, or from one of its keys.`);
  }
  const { length } = body.children;
  const all = h("p", { class: "muted" }, length ? plural(length, "lease") : "There are no leases.");
  return h("div", {}, length > 0 && element, h("div", { class: "end" }, query == null ? all : button("Show more", onmore)));
}

async function keysOf(id) {
  try {
    const { keys, more } = await leases(`id=${id}`);
    const rest = `urdctl lease timetolive --keys ${leaseName(id)}`;
    return h(
      "section",
      {},
      h("p", { class: "muted total" }, `${more ? "The first " : ""}${plural(keys.length, "key")}`),
      h(
        "ul",
        { class: "entries" },
        keys.map((key) => h("li", {}, keyLink(key))),
      ),
      more && h("p", { class: "muted end" }, h("span", {}, h("code", {}, rest), " lists all of them.")),
    );
  } catch (error) {
    if (error.code !== 7) throw error;
    return message("info", `${ONLY_ROOT} the keys of a lease here.`);
  }
}

async function one(id) {
  const response = await timeToLive(id);
  if (Number(response.TTL) < 0) return message("info", "This lease has ended, or never existed.");
  const facts = `Ends in ${remaining(response)} unless it is renewed. Its TTL is ${period(Number(response.grantedTTL))}.`;
  const title = h("h2", { class: "mono key" }, leaseName(id));
  return h("div", { class: "sections" }, h("div", {}, title, h("p", { class: "muted" }, facts)), await keysOf(id));
}

export function open(content, begin) {
  const label = "Lease id in hex";
  const typed = h("input", { "aria-label": label, placeholder: label, spellcheck: "false", autocapitalize: "none" });
  const place = h("div");
  const submit = (event) => {
    event.preventDefault();
    const key = typed.value.trim();
    if (location.hash === to("leases", key)) move({ key });
    else location.hash = to("leases", key);
  };
  let [draw, timer, turn] = [null, 0, 0];
  function close() {
    clearTimeout(timer);
    return (turn += 1);
  }
  /** Shows what `draw` resolves to, now and every few seconds. */
  async function refresh() {
    const own = close();
    const shown = document.hidden ? null : await draw().catch((error) => error);
    if (own !== turn) return;
    if (shown instanceof Error) place.replaceChildren(explain(shown, refresh));
    else if (shown) morph(place, h("div", {}, shown));
    if (!shown?.wantsLogin) timer = setTimeout(refresh, REFRESH_MILLISECONDS);
  }
  function move({ key }) {
    typed.value = key;
    const id = parse(key);
    let pages = 1;
    const onmore = () => ((pages += 1), refresh());
    draw = async () => (id ? one(id) : key ? message("warn", "The id of a lease has up to 16 hex digits.") : list(pages, onmore));
    place.replaceChildren(h("p", { class: "muted" }, "Reading …"));
    refresh();
  }
  content.append(
    h("h1", {}, "Leases"),
    h("form", { class: "go wide", onsubmit: submit }, typed, h("button", {}, "Open")),
    place,
  );
  move(begin);
  return { move, close };
}
