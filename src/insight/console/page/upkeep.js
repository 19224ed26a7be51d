// The overview's row about work in the background: migration, newest backup, scrub and repair.

import { h, say } from "./dom.js";
import { ago, number, plural, span } from "./format.js";

/** A standby or a migration that lags its source by more than this is shown as a fault. */
const LAG_SECONDS_MAX = 60;
/** An older archive is shown as a fault. The Prometheus alert on `urd_archive_age_seconds` has the same threshold. */
const BACKUP_SECONDS_MAX = 900;

/** Each member's report on its background work. Without reports, as before a login, one is made from this member's metrics. */
function reports({ members }, metrics) {
  const reported = (members ?? []).filter(({ report }) => report?.upkeep);
  if (reported.length) return reported.map(({ name, report }) => ({ name, damaged: report.damaged, ...report.upkeep }));
  const value = (name) => metrics.sum(`urd_${name}`);
  return [
    {
      name: "this member",
      damaged: value("damaged") > 0,
      scrubbed: value("scrub_last_time_seconds"),
      repaired: value("repair_last_time_seconds"),
      has_archive: value("archive_failing") != null,
      archive_failing: value("archive_failing") > 0,
      archived_revision: value("archive_revision"),
      archive_age: value("archive_age_seconds"),
      caught_up: value("migration_caught_up_time_seconds"),
    },
  ];
}

const names = (members) => members.map(({ name }) => name).join(", ");
const highest = (members, field) => members.reduce((best, one) => (one[field] > best[field] ? one : best));

/** Whether a member responds to its peers that it is repairing its files. It serves no clients meanwhile. */
export const isRepairing = (member) => member.error_cause === "repairing";

// Each of the next four functions describes a tile as `[CSS class of its dot, state, detail]`. `null` hides the tile.

function migration({ members, metrics, now }) {
  const value = (name) => metrics.sum(`urd_migration_${name}`);
  const phase = value("phase");
  if (phase == null) {
    const held = value("held_leases");
    if (held == null) return null;
    return ["warn", "Switched", `${held ? plural(held, "lease") : "Leases"} may still be renewed at the source.`];
  }
  if (phase === 0) return ["warn", "Copying", "Requests are refused until the copy is complete."];
  if (phase === 3) return ["bad", "Aborted", "Start a new cluster with empty data directories."];
  const copied = `Revision ${number(value("revision"))} of ${number(Math.max(value("revision"), value("source_revision")))}`;
  if (phase === 2) return ["warn", "Switching", `${copied}.`];
  const { caught_up: time } = highest(members, "caught_up");
  if (!time) return ["", "Following", `${copied}.`];
  const lag = now / 1000 - time;
  if (lag > LAG_SECONDS_MAX) return ["bad", `Lags by ${span(lag)}`, `${copied}. See urdctl migrate status.`];
  return ["good", "Following", `${copied}, caught up ${ago(time, now)}.`];
}

function backup({ members }) {
  const archiving = members.filter((member) => member.has_archive);
  if (!archiving.length) return ["", "No archive", "This does not include snapshots that clients save."];
  const failing = archiving.filter((member) => member.archive_failing);
  const { archived_revision: revision } = highest(archiving, "archived_revision");
  // Take the highest age among the members with the newest archived revision: a lagging member reports too low an age.
  const complete = archiving.filter((member) => member.archived_revision === revision);
  const { archive_age: age } = highest(complete, "archive_age");
  const old = `${span(age)} old`;
  if (failing.length) {
    return ["bad", "Failing", `See the log of ${names(failing)}.${revision ? ` The archive is ${old}.` : ""}`];
  }
  if (!revision) return ["warn", "None yet", "Nothing can be restored from the archive."];
  const kind = age > BACKUP_SECONDS_MAX ? "bad" : "good";
  return [kind, age < 1 ? "Up to date" : old, `The archive has revision ${number(revision)}.`];
}

function scrub({ members, now }) {
  const running = members.filter((member) => member.scrubbing);
  const never = members.filter((member) => !member.scrubbed);
  const oldest = members.reduce((best, one) => (one.scrubbed < best.scrubbed ? one : best));
  if (running.length) return ["good", "Running", `On ${names(running)}.`];
  if (never.length === members.length) return ["", "None yet", "urdctl scrub starts one now."];
  if (never.length) return ["", "Not on all members", `None yet on ${names(never)}.`];
  const detail = members.length > 1 ? `The oldest, on ${oldest.name}, found no damage.` : "It found no damage.";
  return ["good", ago(oldest.scrubbed, now), detail];
}

function repair({ status, members, now }) {
  const repairing = (status.members ?? []).filter(isRepairing);
  const damaged = members.filter((member) => member.damaged);
  if (repairing.length) return ["warn", "Running", `On ${names(repairing)}, from the other members.`];
  if (damaged.length) return ["bad", "Damage found", `See the log of ${names(damaged)}.`];
  const last = highest(members, "repaired");
  if (last.repaired) return ["good", ago(last.repaired, now), `The files of ${last.name} were repaired.`];
  return ["good", "None needed", "No damage is known."];
}

const PARTS = { Migration: migration, "Newest backup": backup, Scrub: scrub, Repair: repair };

function tile(title, describe) {
  const [dot, state, detail] = [h("span"), h("b"), h("p", { class: "note" })];
  const element = h("section", {}, h("h2", {}, title), h("p", {}, dot, state), detail);
  const update = (known) => {
    const [kind, words, more] = describe(known) ?? [];
    element.hidden = !words;
    if (!words) return;
    dot.className = `dot ${kind}`;
    element.className = kind;
    say(state, words);
    say(detail, more);
  };
  return { element, update };
}

export function upkeep() {
  const tiles = Object.entries(PARTS).map(([title, describe]) => tile(title, describe));
  const update = ({ status, metrics }) => {
    const known = { status, metrics, members: reports(status, metrics), now: status.time };
    tiles.forEach((one) => one.update(known));
  };
  return {
    element: h(
      "div",
      { class: "upkeep" },
      tiles.map((one) => one.element),
    ),
    update,
  };
}
