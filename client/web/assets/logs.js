// The logs of a service or a stack, with their search and their switches.

import { HUES, cluster, hue, nodeName, shortName, tasksOf } from "./cluster.js";
import { h, refresh } from "./dom.js";
import { Logbook, MAX_LINES } from "./logbook.js";
import { count } from "./words.js";

/** The maximum number of tasks to choose from. */
const MAX_CHOICES = 200;

let book = null;
let shown = "";
let search = "";
/** The tasks of the service by ID. */
let known = new Map();
const switches = { times: innerWidth > 640, wrap: true };

/** Ends the stream. */
export function closeLogs() {
  book?.close();
  book = null;
  shown = "";
}

/** Shows the logs of a service, or of one of its tasks. `ended` are the tasks that have ended. */
export function logs(service, task, ended) {
  known = new Map([...tasksOf(service.id).sort((a, b) => a.slot - b.slot), ...ended].map((it) => [it.id, it]));
  const href = `#/service/${service.id}`;
  open(href, task ? { task } : { service: service.id }, task ? 1 : tasksOf(service.id).length, ({ task: id, node }) => {
    const slot = (known.get(id) ?? cluster.tasks.get(id))?.slot;
    return { name: slot ? `${slot} ${nodeName(node)}` : nodeName(node), title: title(service, slot, node), hue: (slot ?? 0) % HUES };
  });
  const tasks = [...known.values()].filter((it, i) => it.node && (i < MAX_CHOICES || it.id === task));
  return view(href, "Task", task, [
    { id: "", text: "All tasks" },
    ...task && !known.has(task) ? [{ id: task, text: task }] : [],
    ...tasks.map(({ id, slot, node, at, state }) => ({ id, text: `${title(service, slot, node)}${at ? `, ${state}` : ""}` })),
  ]);
}

/** Shows the logs of all services of a stack, or of the one with the ID `only`. */
export function stackLogs({ href, parts }, only) {
  const services = parts.map(({ service }) => service);
  const ids = services.some(({ id }) => id === only) ? [only] : services.map(({ id }) => id);
  open(href, { services: ids, stack: ids.includes(only) ? "" : services[0]?.stack }, ids.flatMap(tasksOf).length, ({ service: id, task, node }) => {
    const service = cluster.services.get(id) ?? { name: id.slice(0, 8) };
    return { name: shortName(service), title: title(service, cluster.tasks.get(task)?.slot, node), hue: hue(id) };
  });
  book.box.classList.add("named");
  return view(href, "Service", only, [{ id: "", text: "All services" }, ...services.map((service) => ({ id: service.id, text: shortName(service) }))]);
}

function view(href, kind, chosen, choices) {
  book.box.classList.toggle("times", switches.times);
  book.box.classList.toggle("wrap", switches.wrap);
  const choose = (event) => {
    // A new address would move the focus away from the list.
    history.replaceState(null, "", `${href}/logs/${event.target.value}`);
    refresh();
  };
  const find = (event) => book.search(search = event.target.value);
  return [
    h("div", { key: `tools ${href}`, class: "tools" },
      h("input", { id: "filter", type: "search", placeholder: "Search", "aria-label": "Search the logs", maxlength: 200, value: search, on: { input: find } }),
      h("select", { "aria-label": kind, on: { change: choose } },
        choices.map(({ id, text }) => h("option", { key: id, value: id, selected: id === chosen }, text))),
      toggle("Times", switches.times, () => (switches.times = !switches.times)),
      toggle("Wrap", switches.wrap, () => (switches.wrap = !switches.wrap)),
      toggle("Pause", book.isPaused, () => (book.isPaused ? book.resume() : book.close()))),
    book.box,
    h("p", { key: "status", class: "status quiet small" },
      h("span", { id: "found" }, search ? `${book.found} of ${count(book.entries.length, "line")}` : count(book.entries.length, "line")),
      h("span", { class: "stderr" }, "standard error"),
      book.problem && h("span", { class: "bad" }, book.problem),
      !book.isAtEnd && h("button", { type: "button", on: { click: () => book.toEnd() } }, "Newest lines")),
  ];
}

/** Starts the stream, unless it is open already. Its `tasks` share the room for old lines. */
function open(href, wanted, tasks, describe) {
  const name = `${href} ${JSON.stringify(wanted)}`;
  if (shown === name) return;
  if (!shown.startsWith(`${href} `)) search = "";
  closeLogs();
  shown = name;
  book = new Logbook({ ...wanted, tail: Math.max(10, Math.floor(MAX_LINES / Math.max(1, tasks))) }, describe);
  book.search(search);
}

const title = (service, slot, node) => `${service.name}${slot ? `.${slot}` : ""} on ${nodeName(node)}`;

function toggle(text, isOn, change) {
  const click = () => {
    change();
    refresh();
  };
  return h("button", { type: "button", "aria-pressed": String(isOn), on: { click } }, text);
}
