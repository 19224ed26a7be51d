// The sentence about the cluster's health, and the table of its members.

import { h, say } from "./dom.js";
import { bytes, duration, number, rate } from "./format.js";
import { isLost } from "./majority.js";
import { isRepairing } from "./upkeep.js";

/** The highest commit index that any member reports. */
export const newest = (members) => Math.max(0, ...members.map((member) => member.report?.committed ?? 0));

/** The findings of `urdctl doctor`, without a lost quorum, which the page's banner already reports. */
export function problems({ findings, refusal }) {
  const found = (findings ?? []).filter(({ check }) => check !== "quorum" && check !== "refusal");
  return refusal ? [{ summary: `Requests are refused: ${refusal}` }, ...found] : found;
}

/** A list item that opens to show a finding's evidence and remedy. */
export function problemItem({ summary, evidence, steps, page }) {
  if (!steps) return h("li", {}, summary);
  const step = ({ text, command }) => h("li", {}, text, command && [": ", h("code", {}, command)]);
  const lines = evidence.map((line) => h("p", { class: "muted" }, line));
  const runbook = h("p", { class: "muted" }, `Runbook: ${page}`);
  return h("li", {}, h("details", {}, h("summary", {}, summary), lines, h("ol", {}, steps.map(step)), runbook));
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

/** The text for a member's lag: the number of entries, or "in sync" if the cluster writes that many in under a second. */
function lag(member, members, entriesPerSecond) {
  if (!member.report) return "–";
  const entries = newest(members) - member.report.applied;
  const seconds = entries / (entriesPerSecond || 1);
  // Ignore a lag below one second: the members' reports are from different moments, and entries arrive in between.
  return seconds < 1 ? "in sync" : `${number(entries)} entries`;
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
  return member.error ? ["warn", member.error] : ["good", ""];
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
