// Builds elements. Text always becomes a text node, never HTML.

/** Creates an element. Properties that begin with `on` are event listeners; `true` and `false` set and omit an attribute. */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child != null && child !== false));
  return element;
}

/** Creates an SVG element. */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Sets the text of an element only if it differs, so that a refresh keeps the user's text selection. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Gives `element` the contents of `wanted`. It keeps the nodes that are alike, and with them the focus and the selection. */
export function morph(element, wanted) {
  const children = [...wanted.childNodes];
  while (element.childNodes.length > children.length) element.lastChild.remove();
  children.forEach((child, at) => {
    const present = element.childNodes[at];
    if (!present) element.append(child);
    else if (present.cloneNode().isEqualNode(child.cloneNode())) morph(present, child);
    else present.replaceWith(child);
  });
}

export function button(label, onclick, attributes = {}) {
  return h("button", { type: "button", onclick, ...attributes }, label);
}

/** A box with a message: `kind` is `info`, `warn` or `bad`. */
export function message(kind, ...children) {
  return h("div", { class: `message ${kind}`, role: kind === "info" ? "status" : "alert" }, ...children);
}

/** Creates a table with the CSS class `kind` and these column titles. The caller appends rows to the returned `body`. */
export function table(kind, columns) {
  const [head, body] = [columns.map((column) => h("th", { scope: "col" }, column)), h("tbody")];
  return { element: h("table", { class: kind }, h("thead", {}, h("tr", {}, head)), body), body };
}
