// The sentence about the cluster's health, and the table of its members.

import { h, say } from "./dom.js";
import { bytes, duration, number, rate } from "./format.js";
import { isLost } from "./majority.js";
import { isRepairing } from "./upkeep.js";

const ALARMS = {
  NOSPACE:
    "has reached its space quota, so the cluster refuses writes. Delete keys and compact, then disarm the alarm.",
  CORRUPT: "has other data than the leader, so the cluster refuses writes. Replace this member.",
};

/** The highest commit index that any member reports. */
export const newest = (members) => Math.max(0, ...members.map((member) => member.report?.committed ?? 0));

/** A sentence for each problem of the cluster: those of the whole cluster first, then those of each member. */
export function problems(status) {
  const { members, alarms } = status;
  const name = (id) => members.find((member) => member.id === id)?.name || id;
  const found = status.refusal ? [`Requests are refused: ${status.refusal}.`] : [];
  // A lost majority is not listed as a problem here, because the page's banner already reports it.
  if (!status.majority.has_leader && !isLost(status)) found.push("There is no leader.");
  for (const { member, alarm } of alarms) found.push(`${name(member)} ${ALARMS[alarm] ?? `has the alarm ${alarm}.`}`);
  for (const member of members) {
    const title = member.name || member.id;
    if (member.connected === false) found.push(`${title} cannot be reached.`);
    else if (isRepairing(member)) found.push(`${title} repairs its files, and serves no clients meanwhile.`);
    else if (member.report?.damaged) found.push(`${title} has damaged files.`);
    else if (member.report?.disk_full) found.push(`The disk of ${title} is full.`);
    else if (member.report?.operations?.some(({ kind }) => kind === "snapshot_receive"))
      found.push(`${title} is out of date until it has received a snapshot.`);
    if (member.report?.upkeep?.archive_failing) found.push(`${title} cannot write its archive.`);
  }
  return found;
}

export function headline(status) {
  const found = problems(status);
  const { members } = status;
  if (!found.length && !isLost(status))
    return members.length === 1 ? "The member is healthy" : `All ${members.length} members are healthy`;
  const reached = members.filter((member) => member.connected !== false).length;
  if (reached < members.length) return `${reached} of ${members.length} members respond`;
  return found.length === 1 ? "One thing needs attention" : `${found.length} things need attention`;
}

/** The text for a member's lag: the number of entries, or "in step" if the cluster writes that many in under a second. */
function lag(member, members, entriesPerSecond) {
  if (!member.report) return "–";
  const entries = newest(members) - member.report.applied;
  const seconds = entries / (entriesPerSecond || 1);
  // Ignore a lag below one second: the members' reports are from different moments, and entries arrive in between.
  return seconds < 1 ? "in step" : `${number(entries)} entries`;
}

const COLUMNS = {
  Role: (member) => {
    if (member.leader) return "Leader";
    if (member.learner) return "Learner";
    return member.connected === false || member.report?.has_leader === false ? "–" : "Follower";
  },
  Behind: lag,
  "Requests/s": (member) => rate(member.rates?.calls),
  "Round trip": (member) => (member.connected ? duration(member.round_trip_seconds) : "–"),
  Data: (member) => (member.report ? bytes(member.report.bytes_in_use) : "–"),
  Version: (member) => member.report?.version ?? "–",
};

/** The URL of a member's console, at its first HTTP or HTTPS client URL. `undefined` if it has no such URL. */
function consoleOf(member) {
  const url = member.client_urls.find((url) => /^https?:/.test(url));
  return url && `${url.replace(/\/$/, "")}/console`;
}

/** A member's state as `[CSS class of its status dot, note after its name]`. */
function state(member) {
  if (member.connected === false) return ["bad", "unreachable"];
  if (isRepairing(member)) return ["warn", "repairs its files"];
  if (member.report?.damaged) return ["bad", "damaged files"];
  if (!member.error) return ["good", ""];
  const isOlder = /unknown kind|no such question/.test(member.error);
  return isOlder ? ["good", "earlier version, no report"] : ["warn", member.error];
}

function row(member, isOwn) {
  const url = consoleOf(member);
  const title = member.name || "not started yet";
  const note = h("span", { class: "note" });
  const dot = h("span", { class: "dot" });
  const link = isOwn || !url ? h("strong", {}, title) : h("a", { href: url, title: `The console of ${title}` }, title);
  const cells = Object.keys(COLUMNS).map((column) => h("td", { "data-label": column }));
  const element = h("tr", {}, h("th", { scope: "row" }, dot, link, note), cells);
  const update = (now, members, speed) => {
    const [kind, text] = state(now);
    dot.className = `dot ${kind}`;
    element.classList.toggle("leads", now.leader);
    say(note, isOwn ? "this member" : text);
    Object.values(COLUMNS).forEach((column, index) => say(cells[index], column(now, members, speed)));
  };
  return { element, update };
}

/** The table of members. `update` rebuilds the rows only if the members, their names or their client URLs change. */
export function memberTable() {
  const body = h("tbody");
  const head = h(
    "tr",
    {},
    ["Member", ...Object.keys(COLUMNS)].map((column) => h("th", { scope: "col" }, column)),
  );
  const element = h(
    "table",
    { class: "members" },
    h("caption", { class: "hidden" }, "Members"),
    h("thead", {}, head),
    body,
  );
  let rows = new Map();
  let shown = "";
  const update = (status) => {
    const { members } = status;
    const identity = JSON.stringify(members.map(({ id, name, client_urls }) => [id, name, client_urls]));
    if (identity !== shown) {
      rows = new Map(members.map((member) => [member.id, row(member, member.id === status.member)]));
      body.replaceChildren(...[...rows.values()].map((row) => row.element));
      shown = identity;
    }
    members.forEach((member) => rows.get(member.id).update(member, members, status.entriesPerSecond));
  };
  return { element, update };
}
