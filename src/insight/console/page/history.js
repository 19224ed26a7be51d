// Older versions of a key, until the compacted revision.

import { events, get } from "./api.js";
import { button, h } from "./dom.js";
import { explain } from "./failure.js";
import { bytes, number } from "./format.js";
import { changes } from "./lines.js";
import { concealed, viewer } from "./value.js";

const PAGE_VERSIONS = 10;

/** An element with the diff between `kv` and a version that the user picks from `versions` (the newest first). */
function comparison(kv, versions) {
  const choice = h("select", { onchange: show, onfocus: offer });
  const place = h("div");
  const others = () => versions.filter((one) => one !== kv && !one.deleted);
  /** Adds the versions that were loaded since the last call to the drop-down list. */
  function offer() {
    const option = ({ modified }) => h("option", { value: modified }, `revision ${number(modified)}`);
    choice.append(...others().slice(choice.length).map(option));
  }
  function show() {
    const other = others()[choice.selectedIndex];
    const [before, after] = other.modified > kv.modified ? [kv, other] : [other, kv];
    const title = `From revision ${number(before.modified)} to ${number(after.modified)}:`;
    const render = () => changes(before.value, after.value);
    const difference = concealed([before.value, after.value], "Show the Secret's changes", render);
    place.replaceChildren(h("p", { class: "muted" }, title), difference);
  }
  if (!others().length) return "";
  offer();
  choice.selectedIndex = Math.max(
    0,
    others().findLastIndex((one) => one.modified > kv.modified),
  );
  show();
  return h("div", { class: "comparison" }, h("label", {}, "Compare with", choice), place);
}

/** A list item for one version of a key. It shows the value when the user expands it. */
function version(kv, versions, onedit) {
  const about = kv.deleted ? "deleted" : `version ${number(kv.version)}, ${bytes(kv.value.length)}`;
  const title = h("summary", {}, h("span", {}, `Revision ${number(kv.modified)}`), h("span", { class: "note" }, about));
  if (kv.deleted) return h("li", {}, h("div", { class: "gone" }, ...title.childNodes));
  const details = h("details", {}, title);
  details.addEventListener("toggle", () => {
    if (!details.open || details.children.length > 1) return;
    details.append(
      comparison(kv, versions),
      viewer(kv.value),
      onedit
        ? h(
            "div",
            {},
            button("Edit from this version", () => onedit(kv.value)),
          )
        : "",
    );
  });
  return h("li", {}, details);
}

/** A section that lists the versions before `kv`, the newest first. `kv.modified` is 0 if the key does not exist. */
export function history(kv, onedit) {
  const list = h("ol", { class: "versions" });
  const end = h("div", { class: "end" });
  const versions = kv.modified ? [kv] : [];
  let oldest = kv;

  const add = (older) => {
    versions.push(older);
    list.append(version(older, versions, onedit));
    oldest = older;
  };

  /** Lists the next page of older versions, by range requests at older revisions. Stops at the key's creation. */
  async function more() {
    end.replaceChildren(h("p", { class: "muted" }, "Reading …"));
    try {
      for (let count = 0; count < PAGE_VERSIONS; count += 1) {
        if (oldest.version === 1) return reachedCreation();
        const { kv: older } = await get(kv.key, oldest.modified - 1);
        if (!older) return reachedCreation();
        add(older);
      }
      end.replaceChildren(button("Show older versions", more));
    } catch (error) {
      if (!error.isCompacted) return end.replaceChildren(explain(error, more));
      end.replaceChildren(h("p", { class: "muted" }, "Older versions were compacted."));
    }
  }

  function reachedCreation() {
    const created = `Created at revision ${number(oldest.modified)}.`;
    end.replaceChildren(
      h("p", { class: "muted" }, created),
      button("Look for versions before that", search, { class: "quiet" }),
    );
  }

  /** Lists the versions up to the key's last deletion. Only watch events reveal at which revisions they are. */
  async function search() {
    end.replaceChildren(h("p", { class: "muted" }, "Searching the history …"));
    try {
      const { found, compacted } = await events(kv.key);
      const older = found.filter((event) => !oldest.modified || event.modified < oldest.modified);
      older.reverse().forEach(add);
      const since = compacted ? ` since the compaction at revision ${number(compacted)}` : "";
      end.replaceChildren(
        h(
          "p",
          { class: "muted" },
          older.length
            ? "There are no older versions."
            : `There are no ${kv.modified ? "other " : ""}versions${since}.`,
        ),
      );
    } catch (error) {
      end.replaceChildren(explain(error, search));
    }
  }

  if (!kv.modified) {
    search();
    return h("section", { class: "history" }, h("h3", {}, "Older versions"), list, end);
  }
  end.append(button("Show older versions", more));
  return h("section", { class: "history" }, h("h3", {}, "History"), list, end);
}
