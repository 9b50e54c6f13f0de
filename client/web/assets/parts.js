// Parts that several views share.

import { cluster, hue, isOld, isUpdating, nodeName, tasksOf } from "./cluster.js";
import { h } from "./dom.js";
import { ago } from "./words.js";

export const back = () => h("a", { class: "back", href: "#/" }, "Applications");

export const nodeLink = (id) => (cluster.nodes.has(id) ? h("a", { href: `#/node/${id}` }, nodeName(id)) : nodeName(id));

export const serviceCell = (id) => h("i", { class: `cell hue-${hue(id)}` });

export const section = (title, ...content) => h("section", { key: title }, h("h2", {}, title), content);

/** Returns a table. The names of the columns in `numbers` are aligned to the right. A row is `[key, ...cells]`. */
export function table(columns, rows, numbers = []) {
  const align = (column) => numbers.includes(column) && "number";
  return h("table", {},
    h("thead", {}, h("tr", {}, columns.map((column) => h("th", { scope: "col", class: align(column) }, column)))),
    h("tbody", {}, rows.map(([key, ...cells]) => h("tr", { key },
      cells.map((cell, i) => h("td", { class: align(columns[i]), "data-column": columns[i] }, cell || null))))));
}

/** Lists the newest events first. */
export function lately(events, most) {
  if (!events.length) return h("p", { class: "quiet" }, "Nothing has happened.");
  return h("ul", { class: "rows" }, events.slice(-most).reverse().map(({ at, tone, text }) =>
    h("li", {}, h("time", { class: "at", datetime: new Date(at * 1000).toISOString() }, ago(at)),
      h("span", { class: tone === "bad" ? "grow bad" : "grow" }, text))));
}

/** Shows the age of an answer that browsers share, and a button that asks for a new one. */
export const renewal = (source, verb) => h("p", { key: "renewal", class: "buttons" },
  h("button", { type: "button", "aria-disabled": String(source.isBusy), on: { click: () => source.renew() } }, verb),
  h("span", { class: "quiet small" }, source.isBusy ? "Asking the cluster" : source.value && `Last read: ${ago(source.value.at)}`),
  source.problem && h("span", { class: "bad" }, source.problem));

/** Returns the state of a service in a few words, with its tone. */
export function health(service) {
  const tasks = tasksOf(service.id).filter((task) => !task.stopping);
  const running = tasks.filter((task) => task.state === "running");
  const wanted = service.replicas ?? tasks.length;
  if (/paused/.test(service.update?.state)) return ["paused", "bad"];
  if (isUpdating(service)) return [`${running.filter((task) => !isOld(task)).length} of ${wanted} updated`, "wait"];
  if (service.mode.endsWith("job")) return [running.length ? `${running.length} of ${wanted}` : "job", "quiet"];
  return running.length < wanted ? [`${running.length} of ${wanted}`, "wait"] : [String(running.length), ""];
}
