// The panel of a service.

import { call } from "./api.js";
import { cluster, hue, isOld, isUpdating, nodeName, taskName, tasksOf } from "./cluster.js";
import { colours, drawCells, prepare, sheet } from "./comb.js";
import { h } from "./dom.js";
import { logs } from "./logs.js";
import { lately } from "./overview.js";
import { propose } from "./plan.js";
import { ago, count, now, span } from "./words.js";
import { look } from "./yard.js";

const MAX_TASKS = 100;

let details = null;
let read = "";

/** Fetches the details that the event stream omits, once for each version of the service. */
async function readDetails(service) {
  const version = `${service.id} ${service.spec} ${service.update?.state}`;
  if (read === version) return;
  read = version;
  const response = await call(`services/${service.id}`).catch(() => null);
  const found = await response?.json();
  if (read !== version) return;
  details = found && { ...found, service: service.id };
  dispatchEvent(new Event("refresh"));
}

export function servicePanel(id, mayChange) {
  const service = cluster.services.get(id);
  if (!service) return [back(), h("p", { key: "gone" }, "There is no such service. It may have been removed.")];
  readDetails(service);
  const more = details?.service === id ? details : null;
  const tasks = tasksOf(id).sort((a, b) => a.slot - b.slot || a.since - b.since);
  return [
    h("div", { key: `title ${id}` }, back(),
      h("h2", { class: "title" }, h("i", { class: `cell hue-${hue(id)}` }), service.name),
      h("p", { class: "quiet" }, h("code", {}, service.image))),
    h("section", { key: `rollout ${id}` }, h("h2", {}, "Tasks"), comb(tasks, more), rollout(service, tasks, more)),
    mayChange && h("section", { key: `actions ${id}`, "aria-label": "Change this service" }, actions(service, more)),
    h("section", { key: `logs ${id}` }, h("h2", {}, "Logs"), logs({ service: id })),
    h("section", { key: `history ${id}` }, h("h2", {}, "History"),
      lately(cluster.lately.filter((event) => event.about === id), 8), more && ended(service, more)),
    h("section", { key: `list ${id}` }, h("h2", {}, "Where its tasks run"), taskList(service, tasks)),
    more && h("section", { key: `facts ${id}` }, h("h2", {}, "Settings"), facts(service, more)),
  ];
}

export const back = () => h("a", { class: "back", href: "#/" }, "Overview");

function rollout(service, tasks, more) {
  const wanted = service.replicas ?? tasks.filter((task) => !task.stopping).length;
  const running = tasks.filter((task) => task.state === "running" && !task.stopping);
  const reasons = cluster.waits[service.id]?.update ?? [];
  const waits = reasons.slice(0, 3).map(({ reason, until }) =>
    h("p", { class: "wait" }, `Waits for ${reason}${until > now() + 1 ? `, ${span(until - now())} left` : ""}`));
  if (!isUpdating(service)) {
    const stopped = /paused/.test(service.update?.state);
    return [h("p", {}, `${running.length} of ${count(wanted, "task")} ${wanted === 1 ? "runs" : "run"}.`),
      stopped && h("p", { class: "bad" }, `The ${service.update.state.includes("rollback") ? "rollback" : "update"} is paused: ${service.update.message}`), waits];
  }
  const fresh = running.filter((task) => !isOld(task)).length;
  const trial = !isOnTrial(tasks, more) ? "" : fresh > 1 ? " The first ones are on trial." : " The first one is on trial.";
  const version = service.update.state === "updating" ? "the new version" : "the previous version again";
  return h("div", { class: "progress" }, h("p", {}, `${fresh} of ${count(wanted, "task")} ${fresh === 1 ? "has" : "have"} ${version}.${trial}`), waits);
}

/** Whether the update is still in its first batch, which is monitored before other tasks are replaced. */
function isOnTrial(tasks, more) {
  const fresh = tasks.filter((task) => !isOld(task) && !task.stopping).length;
  return more != null && fresh > 0 && more.parallelism > 0 && fresh <= more.parallelism && fresh < tasks.length;
}

/** Shows the tasks in slot order, so that the progress of an update is visible. */
function comb(tasks, more) {
  const canvas = h("canvas", { key: "comb", "data-own": true, "aria-hidden": "true" });
  requestAnimationFrame(() => {
    const place = document.querySelector("#panel canvas");
    if (!place || !tasks.length) return;
    const width = place.parentElement.clientWidth;
    const shape = sheet(width, tasks.length > 400 ? 5 : tasks.length > 60 ? 7 : 11, tasks.length);
    const context = prepare(place, width, shape.height);
    const isUpdated = isUpdating(cluster.services.get(tasks[0].service) ?? {});
    const trial = isUpdated && isOnTrial(tasks, more);
    drawCells(context, shape.r, tasks.map((task, i) => [
      ...shape.cells[i], colours[`hue-${hue(task.service)}`],
      trial && !isOld(task) && look(task) === "full" ? "trial" : look(task), task.stopping ? 0.55 : 1,
    ]));
  });
  return canvas;
}

function actions(service, more) {
  const id = service.id;
  const submit = (make) => (event) => {
    event.preventDefault();
    propose(make(new FormData(event.target)));
  };
  return h("div", { class: "actions" },
    ["replicated", "job"].includes(service.mode) && h("form", { on: { submit: submit((data) => ({
      change: { change: "scale", service: id, replicas: Number(data.get("replicas")) },
      title: `Scale ${service.name} to ${count(Number(data.get("replicas")), "task")}`, verb: "Scale" })) } },
      h("label", { for: "replicas" }, "Tasks"),
      h("input", { id: "replicas", name: "replicas", type: "number", min: 0, max: 100000, required: true, value: service.replicas }),
      h("button", {}, "Scale")),
    h("form", { on: { submit: submit((data) => ({
      change: { change: "image", service: id, image: data.get("image") },
      title: `Update ${service.name} to ${data.get("image")}`, verb: "Update" })) } },
      h("label", { for: "image" }, "Image"),
      h("input", { id: "image", name: "image", required: true, value: service.image, spellcheck: "false", autocomplete: "off", autocapitalize: "none" }),
      h("button", {}, "Update")),
    h("div", { class: "buttons" },
      h("button", { type: "button", disabled: !service.undo, on: { click: () => propose({
        change: { change: "rollback", service: id }, title: `Return ${service.name} to ${more?.previous?.image ?? "its previous version"}`, verb: "Roll back" }) } }, "Roll back"),
      h("button", { type: "button", on: { click: () => propose({
        change: { change: "restart", service: id }, title: `Replace all tasks of ${service.name}`, verb: "Replace" }) } }, "Replace tasks")));
}

function ended(service, more) {
  if (!more.ended.length) return null;
  return h("details", {}, h("summary", {}, `${count(more.ended.length, "task")} ended`),
    h("ul", { class: "rows" }, more.ended.map((task) => h("li", { key: task.id },
      h("span", { class: "at" }, ago(task.at)),
      h("span", { class: "grow" }, `${service.name}${task.slot ? `.${task.slot}` : ""} ${task.state} on ${nodeName(task.node)}`,
        task.reason && h("span", { class: "bad" }, `: ${task.reason}`)),
      h("span", { class: "end quiet small" }, task.image.split("/").at(-1))))));
}

function taskList(service, tasks) {
  const waits = new Map((cluster.waits[service.id]?.tasks ?? []).map((wait) => [wait.task, wait.reason]));
  return [h("ul", { class: "rows" }, tasks.slice(0, MAX_TASKS).map((task) => h("li", { key: task.id },
    h("span", { class: "grow" }, taskName(task), waits.has(task.id) && h("span", { class: "wait small" }, ` waits for ${waits.get(task.id)}`)),
    task.node ? h("a", { class: "grow", href: `#/node/${task.node}` }, nodeName(task.node)) : h("span", { class: "grow wait" }, task.reason || "waits"),
    h("span", { class: "end quiet small" }, task.stopping ? "stops" : task.state === "running" ? span(now() - task.since) : task.state)))),
    tasks.length > MAX_TASKS && h("p", { class: "quiet small" }, `and ${tasks.length - MAX_TASKS} more`)];
}

function facts(service, more) {
  const batch = more.parallelism ? `${more.parallelism} at a time` : "all at once";
  const order = more.order === "start-first" ? "new tasks start first" : "old tasks stop first";
  const failure = { pause: "pauses", continue: "continues", rollback: "returns to the previous version" }[more.on_failure];
  const rows = [
    ["Command", more.command.length && h("code", {}, more.command.join(" "))],
    ["Ports", service.ports.join(", ")],
    ["Placed on", more.constraints.join(", ")],
    ["Updates", `${batch}, ${order}, each is observed for ${span(more.monitor)}`],
    ["On failure", `an update ${failure}`],
    ["Previously", more.previous && `${more.previous.image}${more.previous.replicas != null ? `, ${count(more.previous.replicas, "task")}` : ""}`],
  ];
  return h("dl", { class: "facts" }, rows.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}
