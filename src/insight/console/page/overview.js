// The first page: members, requests, the stages of a put, and the space that data take.

import { to } from "./address.js";
import { name } from "./bytes.js";
import { button, h, say } from "./dom.js";
import { explain, loginForm } from "./failure.js";
import { bytes, duration, number, plural, rate, span } from "./format.js";
import { headline, memberTable, problemItem, problems } from "./members.js";
import { operations } from "./operations.js";
import { Plot, TimeAxis, shownSpan } from "./plot.js";
import { HOUR, RECENT, STAGES } from "./samples.js";
import { follow, refresh, session } from "./session.js";
import { upkeep } from "./upkeep.js";

const EXPLAINED = {
  queue: "waits for its turn",
  log: "is written to the disk",
  replicate: "waits for a majority",
  apply: "changes the data",
  answer: "is sent to the client",
};

const section = (title, ...children) => h("section", {}, h("h2", {}, title), ...children);

const figure = (label, name) => {
  const value = h("b", {}, "–");
  return { value, element: h("span", { class: `figure ${name}` }, value, h("span", {}, label)) };
};

/** Buttons that choose the time span of the plots. `onchoose` gets it in seconds. */
function spans(onchoose) {
  const choice = (label, seconds) => {
    const choose = () => {
      buttons.forEach((one) => one.setAttribute("aria-pressed", one === element));
      onchoose(seconds);
    };
    const element = button(label, choose, { "aria-pressed": String(seconds === HOUR) });
    return element;
  };
  const buttons = [choice("1 hour", HOUR), choice("5 minutes", RECENT)];
  return h("div", { class: "choices", role: "group", "aria-label": "Time that the plots show" }, buttons);
}

function load(onpoint, choices) {
  const calls = figure("requests/s", "calls");
  const writes = figure("writes/s", "writes");
  const drawn = new Plot({
    title: "Requests per second over time",
    lines: [
      { name: "calls", value: (sample) => sample.calls, isFilled: true },
      { name: "writes", value: (sample) => sample.writes },
    ],
    label: (value) => (value < 10 ? String(value) : number(value)),
    onpoint,
  });
  const times = new TimeAxis();
  const element = section(
    "Requests",
    h("div", { class: "figures" }, calls.element, writes.element, choices),
    drawn.element,
    times.element,
  );
  const update = (samples, sample) => {
    drawn.draw(samples);
    times.draw(samples);
    say(calls.value, rate(sample?.calls));
    say(writes.value, rate(sample?.writes));
  };
  return { element, update, mark: (sample) => drawn.mark(sample) };
}

function stage(name, onpoint) {
  const [middle, high] = [h("td"), h("td")];
  const value = (index) => (sample) => sample.stages[name]?.[index];
  const drawn = new Plot({
    title: `How long a put ${EXPLAINED[name]} over time`,
    lines: [
      { name: "p99", value: value(1) },
      { name: "p50", value: value(0) },
    ],
    log: [1e-5, 1e-3, 1],
    label: () => "1 ms",
    onpoint,
  });
  const element = h(
    "tr",
    {},
    h("th", { scope: "row" }, name, h("span", { class: "note" }, EXPLAINED[name])),
    h("td", { class: "drawn" }, drawn.element),
    middle,
    high,
  );
  const update = (samples, sample) => {
    drawn.draw(samples);
    say(middle, duration(sample?.stages[name]?.[0]));
    say(high, duration(sample?.stages[name]?.[1]));
  };
  return { element, update, mark: (sample) => drawn.mark(sample) };
}

function latencies(onpoint) {
  const stages = STAGES.map((name) => stage(name, onpoint));
  const head = ["Stage", "Over time", "p50", "p99"].map((title) => h("th", { scope: "col" }, title));
  const times = new TimeAxis();
  const table = h(
    "table",
    { class: "stages" },
    h("thead", {}, h("tr", {}, head)),
    h(
      "tbody",
      {},
      stages.map((stage) => stage.element),
    ),
    h("tfoot", { "aria-hidden": "true" }, h("tr", {}, h("td"), h("td", {}, times.element), h("td"), h("td"))),
  );
  const update = (samples, sample) => {
    stages.forEach((stage) => stage.update(samples, sample));
    times.draw(samples);
  };
  return {
    element: section("Where a put spends its time", table),
    update,
    mark: (sample) => stages.forEach((stage) => stage.mark(sample)),
  };
}

/** Names and texts of the facts about the member's data. */
function facts(metrics, now) {
  const value = (name) => metrics.sum(name) ?? 0;
  const [revision, compacted] = ["current", "compact"].map((one) => value(`etcd_debugging_mvcc_${one}_revision`));
  const last = value("etcd_debugging_mvcc_db_compaction_last");
  const checkpoint = "urd_disk_checkpoint_duration_seconds";
  const checkpoints = value(`${checkpoint}_count`);
  const average = checkpoints && value(`${checkpoint}_sum`) / checkpoints;
  return {
    Keys: number(value("etcd_debugging_mvcc_keys_total")),
    Revision: number(revision),
    History: compacted > 0 ? `since revision ${number(compacted)}` : "complete, never compacted",
    "Last compaction": last ? `${span(now / 1000 - last)} ago` : "none since startup",
    Checkpoints: checkpoints
      ? `${number(checkpoints)} since startup, ${duration(average)} each`
      : "none since startup",
    "I/O": metrics.all("urd_io_info")[0]?.labels.io === "epoll" ? "epoll" : "io_uring",
  };
}

function space() {
  const used = h("div", { class: "used" });
  const free = h("div", { class: "free" });
  const bar = h(
    "div",
    {
      class: "meter",
      role: "meter",
      "aria-label": "Used part of the quota",
      "aria-valuemin": "0",
      "aria-valuenow": "0",
      "aria-valuemax": "100",
    },
    used,
    free,
  );
  const text = h("p", { class: "muted" });
  const total = h("b");
  const list = h("dl");
  const advice = h("p", { class: "muted time" });
  const update = ({ metrics, status }) => {
    const [size, inUse, quota] = [
      "etcd_mvcc_db_total_size_in_bytes",
      "etcd_mvcc_db_total_size_in_use_in_bytes",
      "etcd_server_quota_backend_bytes",
    ].map((name) => metrics.sum(name) ?? 0);
    const whole = quota > 0 ? quota : Math.max(size, 1);
    used.style.width = `${Math.min(100, (inUse / whole) * 100)}%`;
    free.style.width = `${Math.min(100, (Math.max(0, size - inUse) / whole) * 100)}%`;
    bar.setAttribute("aria-valuenow", Math.round((inUse / whole) * 100));
    bar.classList.toggle("high", quota > 0 && inUse / quota > 0.8);
    say(total, bytes(inUse));
    say(text, `${quota > 0 ? `of ${bytes(quota)} allowed` : "used, without a quota"} · the store takes ${bytes(size)}`);
    const rows = Object.entries(facts(metrics, status.time));
    if (!list.children.length) list.append(...rows.map(([name]) => h("div", {}, h("dt", {}, name), h("dd"))));
    rows.forEach(([, value], index) => say(list.children[index].lastChild, value));
    const remedy = metrics.all("urd_io_info")[0]?.labels.advice;
    advice.hidden = !remedy;
    say(advice, remedy ? `epoll is as durable as io_uring, and about as fast. ${remedy}.` : "");
  };
  const sizes = h("div", { class: "size" }, total, text);
  return { element: section("Data of this member", sizes, bar, list, advice), update };
}

function loadText(entry) {
  const parts = [`${rate(entry.rate)}/s`, `${bytes(Math.round(entry.bytes))}/s`];
  if (entry.errors) parts.push(`${rate(entry.errors)} errors/s`);
  if (entry.watchers) parts.push(plural(entry.watchers, "watcher"));
  return parts.join(" · ");
}

/** A section that ranks prefixes, users or clients by their load. It shows the text `empty` if there are none. */
function ranking(title, empty) {
  const list = h("ol", { class: "ranking" });
  const update = (entries) => {
    const most = entries[0]?.weight;
    list.replaceChildren(
      ...(entries.length ? entries : [{ label: empty }]).map(({ label, href, weight, ...entry }) => {
        const bar = h("span", { class: "bar" });
        bar.style.width = `${weight ? (weight / most) * 100 : 0}%`;
        return h(
          "li",
          {},
          href ? h("a", { class: "mono", href }, label) : h("span", {}, label),
          h("span", {}, weight ? loadText(entry) : ""),
          bar,
        );
      }),
    );
  };
  return { element: section(title, list), update };
}

function busiest() {
  const prefixes = ranking("Busiest prefixes", "No recent requests for keys");
  const users = ranking("Busiest users", "No recent requests");
  const clients = ranking("Busiest clients", "No recent requests");
  const element = h(
    "div",
    { hidden: true },
    prefixes.element,
    users.element,
    clients.element,
    h("p", { class: "muted time" }, "Requests and bytes of all members, sampled"),
  );
  let shown = "";
  const update = ({ busiest }) => {
    const now = JSON.stringify(busiest);
    // Do not rebuild unchanged rankings: a link in them would lose the keyboard focus.
    if (now === shown) return;
    shown = now;
    element.hidden = !busiest;
    if (!busiest) return;
    prefixes.update(
      busiest.prefixes.map(({ prefix, ...entry }) => {
        const key = atob(prefix);
        return { label: name(key) || "(no folder)", href: to("keys", key), ...entry };
      }),
    );
    users.element.hidden = !busiest.users.some(({ user }) => user);
    users.update(busiest.users.map(({ user, ...entry }) => ({ label: user || "(no user)", ...entry })));
    clients.update(busiest.clients.map(({ address, ...entry }) => ({ label: address, ...entry })));
  };
  return { element, update };
}

export function open(content) {
  const title = h("h1", {}, "Connecting …");
  const detail = h("p", { class: "muted" });
  const list = h("ul", { class: "problems" });
  const members = memberTable();
  const place = h("div", { class: "place" }, members.element);
  let form = null;
  let pointed = null;
  const point = (sample) => {
    pointed = sample;
    update();
  };
  let seconds = HOUR;
  const choices = spans((chosen) => {
    seconds = chosen;
    update();
  });
  const [requests, stages, data, most] = [load(point, choices), latencies(point), space(), busiest()];
  const background = upkeep();
  const running = operations();
  const time = h("p", { class: "muted time" }, "\u00a0");
  const figures = h(
    "div",
    { class: "columns" },
    h("div", {}, requests.element, stages.element, time),
    h("div", {}, data.element, most.element),
  );
  content.append(h("div", { class: "lead" }, title, detail, list), place, running.element, background.element, figures);

  function cluster(status) {
    if (!status.members) {
      say(title, status.refusal ? "Requests are refused" : "Log in to see the cluster");
      say(detail, status.refusal ?? "");
      list.replaceChildren();
      // Create the login form only once, so that a refresh keeps the text that the user has typed.
      if (!form) place.replaceChildren((form = loginForm(refresh)));
      return;
    }
    form = null;
    if (place.firstChild !== members.element) place.replaceChildren(members.element);
    members.update(status);
    say(title, headline(status));
    const leader = status.members.find((member) => member.leader);
    const term = status.members.find((member) => member.id === status.member)?.report?.term;
    const led = leader ? `${leader.name} leads${term ? ` in term ${term}` : ""}` : "No leader";
    say(detail, `${led} · cluster ${status.cluster}`);
    const found = problems(status);
    // Keep an open finding as it is, so that the reader can copy its commands.
    const isRead = list.querySelector("details[open]") || list.contains(document.activeElement);
    const shown = [...list.children].map((item) => (item.querySelector("summary") ?? item).textContent);
    if (found.map(({ summary }) => summary).join() !== shown.join() || (!isRead && !list.matches(":hover"))) {
      list.replaceChildren(...found.map(problemItem));
    }
  }

  function update() {
    const { status, metrics, error } = session;
    const samples = session.samples.last(seconds);
    figures.hidden = background.element.hidden = !status;
    for (const part of [members.element, background.element, figures]) part.classList.toggle("stale", Boolean(error));
    running.update((!error && status?.members) || []);
    place.hidden = !status && !error;
    if (!status) {
      if (error) place.replaceChildren(explain(error, refresh));
      return;
    }
    cluster(status);
    if (error) say(title, "The state of the cluster is unknown");
    background.update({ status, metrics });
    const sample = pointed ?? samples.at(-1);
    for (const part of [requests, stages]) {
      part.update(samples, sample);
      part.mark(pointed);
    }
    const minutes = Math.round(shownSpan(samples) / 60);
    const past = { 1: "The last minute", 60: "The last hour" }[minutes] ?? `The last ${minutes} minutes`;
    say(
      time,
      pointed
        ? `At ${new Date(pointed.time).toLocaleTimeString()}`
        : `${past}. The stages are those of this member's clients.`,
    );
    data.update({ metrics, status });
    most.update(status);
  }

  return { close: follow(update) };
}
