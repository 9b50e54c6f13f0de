// Builds DOM elements and patches the page. Patching preserves focus, scroll positions and input values.

const SVG = ["svg", "path"];

/** Schedules a render of the page. */
export const refresh = () => dispatchEvent(new Event("refresh"));

/** Creates an element. `on` contains event listeners; `key` identifies a child in a list that changes. */
export function h(tag, props, ...children) {
  const element = SVG.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  const { on = {}, key, ...attributes } = props ?? {};
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  if (key != null) element.key = key;
  listen(element, on);
  return element;
}

/** Changes the children of `parent` to these. Elements with the attribute `data-own` are left alone. */
export function show(parent, ...children) {
  const next = children.flat(Infinity).filter((child) => child != null && child !== false);
  const keyed = new Map();
  const keys = new Set(next.map((child) => child.key));
  // Moving an element resets its focus and its scroll position. Removing its old neighbours first avoids most moves.
  for (const child of [...parent.childNodes]) {
    if (child.key == null) continue;
    if (keys.has(child.key)) keyed.set(child.key, child);
    else child.remove();
  }
  let place = parent.firstChild;
  for (const item of next) {
    const fresh = item instanceof Node ? item : document.createTextNode(item);
    const old = fresh.key != null ? keyed.get(fresh.key) : place;
    if (old && old.nodeName === fresh.nodeName && old.key === fresh.key) {
      if (old === place) place = place.nextSibling;
      else parent.insertBefore(old, place);
      change(old, fresh);
    } else {
      parent.insertBefore(fresh, place);
    }
  }
  while (place) {
    const after = place.nextSibling;
    place.remove();
    place = after;
  }
}

function change(old, fresh) {
  if (old === fresh || old.dataset?.own != null) return;
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  listen(old, fresh.on ?? {});
  show(old, [...fresh.childNodes]);
}

function listen(element, on) {
  const before = element.on ?? {};
  element.on = on;
  for (const type of Object.keys(on)) {
    if (!(type in before)) element.addEventListener(type, (event) => element.on[type]?.(event));
  }
}
