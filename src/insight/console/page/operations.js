// The overview's progress bars for snapshot transfers, scrubs and backups.

import { h, say } from "./dom.js";
import { bytes, period } from "./format.js";

const ACTIONS = {
  snapshot_send: "is sending a snapshot to",
  snapshot_receive: "is receiving a snapshot from",
  scrub: "is scrubbing its files",
  backup: "is sending a backup to a client",
  archive_base: "is writing a base to its archive",
};

/** The operations of all members. A transfer that both sides report is listed once, as its receiver sees it. */
function running(members) {
  const all = members.flatMap(({ id, report }) => (report?.operations ?? []).map((one) => ({ ...one, id })));
  const isReceived = ({ id, peer }) =>
    all.some((one) => one.kind === "snapshot_receive" && one.id === peer && one.peer === id);
  return all.filter((one) => one.kind !== "snapshot_send" || !isReceived(one));
}

function detail({ phase, done_bytes: done, total_bytes: total, bytes_per_second: rate, remaining_seconds: seconds }) {
  if (phase === "preparing") return "Preparing";
  if (phase === "verifying") return `Verifying ${bytes(done)}`;
  const size = total ? `${bytes(done)} of ${bytes(total)}` : bytes(done);
  return `${size} · ${bytes(rate)}/s${seconds ? ` · ${period(seconds)} left` : ""}`;
}

export function operations() {
  const element = h("ul", { class: "operations", "aria-label": "Running operations", hidden: true });
  const update = (members) => {
    const name = (id) => members.find((member) => member.id === id)?.name || id;
    const shown = running(members);
    element.hidden = !shown.length;
    while (element.children.length > shown.length) element.lastChild.remove();
    shown.forEach((one, index) => {
      if (!element.children[index]) element.append(h("li", {}, h("span"), h("span", { class: "note" }), h("progress")));
      const [title, note, bar] = element.children[index].children;
      say(title, `${name(one.id)} ${ACTIONS[one.kind] ?? one.kind}${one.peer ? ` ${name(one.peer)}` : ""}`);
      say(note, detail(one));
      bar.setAttribute("aria-label", title.textContent);
      // Without a value, the bar shows activity of unknown length.
      if (one.phase === "running" && one.total_bytes) bar.value = one.done_bytes / one.total_bytes;
      else bar.removeAttribute("value");
    });
  };
  return { element, update };
}
