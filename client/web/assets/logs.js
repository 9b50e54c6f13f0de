// The logs of a service, with their search and their switches.

import { HUES, nodeName, tasksOf } from "./cluster.js";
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
  if (shown !== `${service.id} ${task}`) open(service, task);
  book.box.classList.toggle("times", switches.times);
  book.box.classList.toggle("wrap", switches.wrap);
  const choose = (event) => {
    // A new address would move the focus away from the list.
    history.replaceState(null, "", `#/service/${service.id}/logs/${event.target.value}`);
    refresh();
  };
  const find = (event) => book.search(search = event.target.value);
  const choices = [...known.values()].filter((it, i) => it.node && (i < MAX_CHOICES || it.id === task));
  return [
    h("div", { key: `tools ${service.id}`, class: "tools" },
      h("input", { id: "filter", type: "search", placeholder: "Search", "aria-label": "Search the logs", maxlength: 200, value: search, on: { input: find } }),
      h("select", { "aria-label": "Task", on: { change: choose } },
        h("option", { key: "", value: "" }, "All tasks"),
        task && !known.has(task) && h("option", { key: task, value: task, selected: true }, task),
        choices.map((it) => h("option", { key: it.id, value: it.id, selected: it.id === task },
          `${title(service, it.slot, it.node)}${it.at ? `, ${it.state}` : ""}`))),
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

function open(service, task) {
  if (!shown.startsWith(service.id)) search = "";
  closeLogs();
  shown = `${service.id} ${task}`;
  const tail = Math.max(10, Math.floor(MAX_LINES / (task ? 1 : Math.max(1, tasksOf(service.id).length))));
  book = new Logbook(task ? { task, tail } : { service: service.id, tail }, (id, node) => {
    const slot = (known.get(id) ?? tasksOf(service.id).find((it) => it.id === id))?.slot;
    return { name: slot ? `${slot} ${nodeName(node)}` : nodeName(node), title: title(service, slot, node), hue: (slot ?? 0) % HUES };
  });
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
