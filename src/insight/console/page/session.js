// The user's session, and the status of the member, which is requested every two seconds.

import { Failure, call, setToken, status } from "./api.js";
import { newest as newestEntry } from "./members.js";
import { Metrics, quantiles } from "./metrics.js";
import { STAGES, Samples } from "./samples.js";

const INTERVAL = 2000;

const listeners = new Set();
/** Counts logins and logouts, so that a status that was requested for the previous user can be discarded. */
let identity = 0;

export const session = {
  /** The newest status. `null` before the first one. */
  status: null,
  /** The `Failure` of the last status request. `null` if it succeeded. */
  error: null,
  metrics: null,
  /** The load and latency samples for the plots. */
  samples: new Samples(),
  user: null,
};

/** Calls `listener` now and after each status request. Returns a function that unsubscribes it. */
export function follow(listener) {
  listeners.add(listener);
  listener();
  return () => listeners.delete(listener);
}

/** Whether the member cannot be reached, or cannot know of new changes. */
export const isCutOff = () => Boolean(session.error) || session.status?.majority.has_leader === false;

const notify = () => listeners.forEach((listener) => listener());

export async function login(name, password) {
  const response = await call("auth/authenticate", { name, password });
  setToken(response.token);
  identity += 1;
  // Discard the samples: before the login they counted the calls to this member only, and now those to all members.
  Object.assign(session, { user: name, samples: new Samples() });
  await refresh();
}

export function logout() {
  setToken(null);
  identity += 1;
  Object.assign(session, { user: null, status: null, samples: new Samples() });
  refresh();
}

/** A member's calls and writes a second since the status `before`. `null` if a report is missing or it has restarted. */
function ratesOf(member, before) {
  const known = before?.members?.find((one) => one.id === member.id);
  const [now, earlier] = [member.report, known?.report];
  if (!now || !earlier || now.started !== earlier.started) return null;
  if (now.time === earlier.time) return known.rates;
  const rate = (name) => (now[name] - earlier[name]) / (now.time - earlier.time);
  return { calls: rate("calls"), writes: rate("writes_applied") };
}

function stageOf(stage, before, after) {
  const name = "urd_put_stage_duration_seconds";
  const has = (labels) => labels.stage === stage;
  return quantiles(before.buckets(name, has), after.buckets(name, has), [0.5, 0.99]);
}

function sampleOf(time, before, metrics, status) {
  const seconds = (time - before.time) / 1000;
  const rate = (name) => {
    const change = metrics.sum(name) - before.metrics.sum(name);
    return change >= 0 ? change / seconds : null;
  };
  const stages = Object.fromEntries(STAGES.map((stage) => [stage, stageOf(stage, before.metrics, metrics)]));
  const known = (status.members ?? []).filter((member) => member.rates);
  if (!known.length) {
    // Without rates from the members' reports, use the metrics, which count the calls to this member only.
    return {
      time,
      calls: rate("grpc_server_started_total"),
      writes: rate("urd_server_writes_applied_total"),
      stages,
    };
  }
  const calls = known.reduce((sum, { rates }) => sum + rates.calls, 0);
  return { time, calls, writes: Math.max(...known.map(({ rates }) => rates.writes)), stages };
}

let before = null;

function take(newest) {
  const time = newest.time;
  newest.members?.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  for (const member of newest.members ?? []) member.rates = ratesOf(member, session.status);
  if (newest.members && session.status?.members) {
    const entries = newestEntry(newest.members) - newestEntry(session.status.members);
    newest.entriesPerSecond = entries / ((time - session.status.time) / 1000);
  }
  const metrics = new Metrics(newest.metrics);
  // After a pause, such as a hidden tab, drop the page's own samples, so that the plots use the member's, which have no gap.
  if (before && time - before.time > 5 * INTERVAL) session.samples.fine = [];
  else if (before && time > before.time) session.samples.fine.push(sampleOf(time, before, metrics, newest));
  session.samples.update(newest);
  before = { time, metrics };
  Object.assign(session, { status: newest, error: null, metrics });
  if (!newest.user) session.user = null;
}

/** Requests the status now. */
export async function refresh() {
  const requester = identity;
  try {
    const newest = await status(session.samples.known);
    if (requester !== identity) return;
    take(newest);
  } catch (error) {
    if (!(error instanceof Failure)) throw error;
    if (requester !== identity) return;
    session.error = error;
  }
  notify();
}

/** Requests the status again and again, while the page is visible or its watches wait for the member. */
export async function run() {
  for (let round = 0; ; round += 1) {
    if (!document.hidden || isCutOff()) await refresh();
    // Send the second request early: the first status lacks the other members' reports.
    await new Promise((resolve) => setTimeout(resolve, round === 0 ? 600 : INTERVAL));
  }
}
