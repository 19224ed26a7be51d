// Shows what went wrong, and what the user can do about it.

import { to } from "./address.js";
import { button, h, message } from "./dom.js";
import { login } from "./session.js";

/** Asks for name and password. Calls `done` once the user is logged in. */
export function loginForm(done) {
  const name = h("input", { name: "username", autocomplete: "username", required: true, autocapitalize: "none" });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const wrong = h("p", { class: "wrong", role: "alert" });
  const submit = h("button", { class: "primary" }, "Log in");
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    wrong.textContent = "";
    try {
      await login(name.value, password.value);
      done();
    } catch (error) {
      wrong.textContent = /authentication failed/.test(error.message) ? "The user name or password is wrong." : error.message;
      password.select();
    } finally {
      submit.disabled = false;
    }
  };
  return h(
    "form",
    { class: "login", onsubmit },
    h("h2", {}, "Log in"),
    h("p", { class: "muted" }, "Authentication is enabled. The page keeps your session until you close or reload it."),
    h("label", {}, "User", name),
    h("label", {}, "Password", password),
    submit,
    wrong,
  );
}

/** The page's one login form, and what it repeats after the login. */
let asked = null;

/** Asks for a login at the top of the page, however many of its parts need one. */
function loginNote(retry) {
  const note = h("p", { class: "muted" }, "This needs a login.");
  if (!asked?.form.isConnected) {
    const retries = new Map();
    const form = loginForm(() => {
      form.remove();
      retries.forEach((repeat, part) => part.isConnected && repeat());
    });
    asked = { form, retries };
    document.getElementById("content").prepend(form);
    form.username.focus();
  }
  asked.retries.set(note, retry);
  return note;
}

/** An element for a failed request. `retry` repeats it. */
export function explain(error, retry) {
  if (error.wantsLogin) return loginNote(retry);
  if (error.code === 7) {
    return message(
      "warn",
      h("strong", {}, "You have no permission for these keys."),
      " Open ",
      h("a", { href: to("keys") }, "the keys that your roles allow"),
      ", or log in as another user.",
    );
  }
  const hints = {
    0: "Check the network, and whether the member runs. Its log has the reason if it has stopped.",
    14: "The member serves requests again once it knows a leader.",
    [-1]: "Start the member with --enable-grpc-gateway to see and change keys here.",
  };
  return message(
    "bad",
    h("strong", {}, sentence(error.message)),
    " ",
    hints[error.code] ?? "",
    retry && h("div", {}, button("Try again", retry)),
  );
}

/** Capitalizes a message of the server, and ends it with a full stop. */
export function sentence(text) {
  const begin = text.charAt(0).toUpperCase() + text.slice(1);
  return /[.!?]$/.test(begin) ? begin : `${begin}.`;
}
