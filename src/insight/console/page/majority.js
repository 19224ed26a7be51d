// The banner on every page while the member serves no clients, has no leader, or refuses another member.

import { h } from "./dom.js";

/** Whether too few voting members are connected to elect a leader. */
export const isLost = ({ majority }) => !majority.has_leader && 2 * majority.connected <= majority.voters;

const isSuperseded = ({ serving }) => serving?.state === "superseded";

function parts(status) {
  const { has_leader: hasLeader, voters, connected } = status.majority;
  const sentence = ({ text }) => `${text[0].toUpperCase()}${text.slice(1)}.`;
  if (isSuperseded(status)) return ["The cluster has continued with other data", sentence(status.serving)];
  if (status.conflicts?.length) {
    return ["The members have different data", ...new Set(status.conflicts.map(sentence))];
  }
  if (["catching_up", "preparing"].includes(status.serving?.state))
    return ["This member is starting", sentence(status.serving)];
  if (hasLeader) return [];
  if (!isLost(status))
    return ["There is no leader", "Writes and linearizable reads wait until the members have elected one."];
  const missing = (status.members ?? []).filter((member) => member.connected === false && !member.learner);
  const names = missing.map((member) => member.name || member.id).join(", ");
  return [
    "The majority is lost",
    `Only ${connected} of ${voters} voting members ${connected === 1 ? "is" : "are"} connected here, and a leader needs ` +
      `${Math.floor(voters / 2) + 1}. This member serves no writes and no linearizable reads.`,
    `Start the missing members${names && ` (${names})`} or repair the network. If they run, they may still have a majority.`,
  ];
}

/** Shows the banner about a missing leader or a refused member, or hides it. Returns its title, or `undefined` if it is hidden. */
export function showBanner(banner, status) {
  const [title, ...texts] = status ? parts(status) : [];
  banner.hidden = !title;
  banner.classList.toggle("lost", Boolean(title) && (isLost(status) || isSuperseded(status) || status.conflicts?.length > 0));
  // Replace the banner only if its text changes: screen readers read an alert again whenever it is replaced.
  if (banner.textContent !== [title, ...texts].join("")) {
    banner.replaceChildren(...(title ? [h("strong", {}, title), ...texts.map((text) => h("p", {}, text))] : []));
  }
  return title;
}
