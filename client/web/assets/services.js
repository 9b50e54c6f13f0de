// The list of all services, grouped by stack.

import { cluster, shortName } from "./cluster.js";
import { h, refresh } from "./dom.js";
import { health, section, serviceCell } from "./parts.js";
import { byName, count } from "./words.js";
import { highlight } from "./yard.js";

const MAX_ROWS = 200;
/** A longer list has a filter. */
const MANY = 12;
/** In a longer list, stacks are closed at first unless they have a problem. */
const TOO_MANY = 30;

let filter = "";
/** Whether each stack is open. */
const opened = new Map();

export function serviceList() {
  const all = [...cluster.services.values()].sort((a, b) => !a.stack - !b.stack || byName(a.stack, b.stack) || byName(a.name, b.name));
  const found = all.filter((service) => `${service.stack} ${service.name} ${service.image}`.toLowerCase().includes(filter.toLowerCase()));
  const stacks = [...Map.groupBy(found, (service) => service.stack)];
  const names = new Set(all.map((service) => service.stack));
  for (const name of opened.keys()) if (!names.has(name)) opened.delete(name);
  const input = (event) => {
    filter = event.target.value.trim();
    refresh();
  };
  let room = MAX_ROWS;
  const rows = (services) => {
    const shown = services.slice(0, room);
    room -= shown.length;
    return [h("ul", { class: "rows services" }, shown.map(row)), more(services.length - shown.length)];
  };
  return section("Services",
    (all.length > MANY || filter) && h("input", { key: "filter", id: "filter", class: "filter", type: "search", value: filter,
      placeholder: "Filter by stack, name or image", "aria-label": "Filter services", on: { input } }),
    !all.length && h("p", { class: "quiet" }, "There are none. ", h("code", {}, "swarmctl service create --name web nginx"), " creates one."),
    all.length > 0 && !found.length && h("p", { class: "quiet" }, "No service matches."),
    all.some((service) => service.stack) ? stacks.slice(0, MAX_ROWS).map(([name, services]) => stack(name, services, rows)) : rows(found),
    more(stacks.length - MAX_ROWS));
}

const more = (number) => number > 0 && h("p", { class: "quiet small" }, `and ${number} more`);

function stack(name, services, rows) {
  const troubled = services.filter((service) => ["bad", "wait"].includes(health(service)[1])).length;
  if (!opened.has(name)) opened.set(name, cluster.services.size <= TOO_MANY || troubled > 0);
  const isOpen = filter !== "" || opened.get(name);
  const click = () => {
    opened.set(name, !isOpen);
    refresh();
  };
  return h("div", { key: `stack ${name}`, class: "stack" },
    h("h3", { on: lights(services) }, h("button", { type: "button", "aria-expanded": String(isOpen), on: { click } },
      h("bdi", { class: name ? "name" : "name quiet" }, name || "Without a stack"),
      h("span", { class: troubled ? "small wait" : "small quiet" }, troubled ? `${troubled} of ${services.length} not ready` : count(services.length, "service")))),
    isOpen && rows(services));
}

function row(service) {
  const [state, tone] = health(service);
  return h("li", { key: service.id, on: lights([service]) },
    h("a", { href: `#/service/${service.id}`, "aria-label": service.name },
      serviceCell(service.id), h("span", { class: "name" }, shortName(service)),
      h("span", { class: "image quiet small" }, service.image.split("/").at(-1))),
    h("span", { class: `end ${tone}` }, state));
}

/** Returns the listeners that show these services in the hives. */
function lights(services) {
  const light = () => highlight(services.map((service) => service.id));
  const dark = () => highlight([]);
  return { pointerenter: light, pointerleave: dark, focusin: light, focusout: dark };
}
