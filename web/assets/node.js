// The panel of a node.

import { cluster, hue } from "./cluster.js";
import { h } from "./dom.js";
import { back, lately } from "./parts.js";
import { propose } from "./plan.js";
import { byName, count, size } from "./words.js";

export function nodePanel(id, mayChange) {
  const node = cluster.nodes.get(id);
  if (!node) return [back(), h("p", { key: "gone" }, "There is no such node. It may have been removed.")];
  const tasks = [...cluster.tasks.values()].filter((task) => task.node === id);
  const sum = (part) => tasks.reduce((total, task) => total + task[part], 0);
  const role = id === cluster.managers.leader ? "Leads the cluster" : node.manager ? "Manager" : "Worker";
  const events = cluster.lately.filter((event) => event.about === id || event.text.includes(` on ${node.name}`));
  return [
    h("div", { key: `title ${id}` }, back(), h("h2", { class: "title" }, node.name),
      h("p", { class: "quiet" }, [role, node.address, node.engine && `engine ${node.engine}`].filter(Boolean).join(", ")),
      node.state !== "ready" && h("p", { class: "bad" }, `It is ${node.state}${node.reason ? `: ${node.reason}` : ""}.`)),
    h("section", { key: `room ${id}` }, h("h2", {}, "Reserved"),
      room("Processors", sum("cpus"), node.cpus, (number) => String(+number.toFixed(1))),
      room("Memory", sum("memory"), node.memory, size)),
    mayChange && h("section", { key: `actions ${id}`, "aria-label": "Change this node" }, actions(node)),
    h("section", { key: `tasks ${id}` }, h("h2", {}, count(tasks.length, "task")), services(tasks)),
    h("section", { key: `lately ${id}` }, h("h2", {}, "Lately"), lately(events, 10)),
  ];
}

function room(name, used, all, text) {
  if (!all) return null;
  const label = `${name}: ${text(used)} of ${text(all)}`;
  return h("div", {}, h("p", {}, label), h("meter", { min: 0, max: all, high: all * 0.85, optimum: 0, value: used, "aria-label": label }));
}

function actions(node) {
  const button = (availability, text, title, explanation) => node.availability !== availability &&
    h("button", { type: "button", key: availability, on: { click: () => propose({
      change: { change: "node", node: node.id, availability }, title, verb: text, explanation }) } }, text);
  return [
    node.availability === "drain" && h("p", {}, "It is drained: its tasks move to other nodes."),
    node.availability === "pause" && h("p", {}, "It keeps its tasks and gets no new ones."),
    h("div", { class: "buttons" },
      button("drain", "Drain", `Drain ${node.name}`, "Its tasks move to other nodes, and it gets no new ones."),
      button("pause", "Pause", `Pause ${node.name}`, "It keeps its tasks and gets no new ones."),
      button("active", "Activate", `Activate ${node.name}`, "It gets new tasks. Running tasks stay where they are.")),
  ];
}

function services(tasks) {
  const groups = Map.groupBy(tasks, (task) => task.service);
  const rows = [...groups].map(([id, group]) => [cluster.services.get(id)?.name ?? id, id, group]);
  rows.sort((a, b) => byName(a[0], b[0]));
  return h("ul", { class: "rows services" }, rows.map(([name, id, group]) => h("li", { key: id },
    h("a", { href: `#/service/${id}` }, h("i", { class: `cell hue-${hue(id)}` }), h("span", { class: "name" }, name)),
    h("span", { class: "end" }, String(group.length)))));
}

