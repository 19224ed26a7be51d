// The page's frame: routes, the user, and notices about the member.

import { here } from "./address.js";
import { button, h, say } from "./dom.js";
import { hasUnsavedText, mayLeave } from "./edit.js";
import * as keys from "./keys.js";
import * as leases from "./leases.js";
import { showBanner } from "./majority.js";
import * as overview from "./overview.js";
import { follow, logout, run, session } from "./session.js";
import * as users from "./users.js";
import * as watch from "./watch.js";

const PAGES = { overview, keys, key: keys, watch, leases, users };
const TITLES = new Map([
  [overview, "Overview"],
  [keys, "Keys"],
  [watch, "Watch"],
  [leases, "Leases"],
  [users, "Users"],
]);
const V2_OPEN =
  "Authentication is enabled, but --enable-v2=true lets anybody use the v2 API and fill the quota. Remove that setting.";
const content = document.getElementById("content");
let open = null;

function show() {
  const place = here();
  const page = Object.hasOwn(PAGES, place.page) ? PAGES[place.page] : overview;
  document.querySelectorAll("[data-page]").forEach((link) => {
    if (PAGES[link.dataset.page] === page) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  });
  if (open?.page === page) return open.view.move?.(place);
  open?.view.close();
  content.replaceChildren();
  open = { page, view: page.open(content, place) };
  showTitle();
}

/** Updates the banner about a missing leader, and the tab's title: the banner's title if any, else the page's name. */
function showTitle() {
  const alarm = showBanner(document.getElementById("banner"), session.error ? null : session.status);
  document.title = `${alarm ?? TITLES.get(open.page)} · Urd`;
}

function showUser() {
  const user = document.getElementById("user");
  const { status, user: name } = session;
  const wanted = status?.authentication && name ? name : "";
  if (user.dataset.name === wanted) return;
  user.dataset.name = wanted;
  user.replaceChildren(...(wanted ? [h("span", {}, wanted), button("Log out", leave, { class: "quiet" })] : []));
}

function leave() {
  if (!mayLeave()) return;
  logout();
  // Reopen the page, so that no data of the logged-out user stay visible.
  open.view.close();
  open = null;
  show();
}

function showNotice() {
  const notice = document.getElementById("notice");
  const { status, error } = session;
  const since = status && new Date(status.time).toLocaleTimeString();
  let text = "";
  if (error) text = `${error.message}${since ? ` The figures are from ${since}.` : ""} Trying again …`;
  else if (status && !status.gateway) {
    text = "The JSON gateway is off (--enable-grpc-gateway=false), so this page cannot show keys.";
  }
  if (!error && status?.v2_open) text = `${V2_OPEN} ${text}`.trim();
  notice.hidden = !text;
  notice.classList.toggle("bad", Boolean(error));
  say(notice, text);
  const own = status?.members?.find((member) => member.id === status.member);
  say(document.getElementById("brand"), own?.name || "Urd");
}

addEventListener("hashchange", ({ oldURL }) => {
  // `#content` is not a route: it is the target of the accessibility link that skips the navigation.
  if (location.hash !== "#content" && mayLeave()) show();
  else history.replaceState(null, "", oldURL);
});
addEventListener("beforeunload", (event) => hasUnsavedText() && event.preventDefault());
show();
follow(showUser);
follow(showNotice);
follow(showTitle);
run();
