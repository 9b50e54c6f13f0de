// The view of a stack, with its tabs.

import { addresses, copies, facts, lastDeploy, stateBadge, troubleList } from "./applications.js";
import { cluster, nodeName, servicesOf, shortName, tasksOf } from "./cluster.js";
import { application } from "./condition.js";
import { h } from "./dom.js";
import { stackLogs } from "./logs.js";
import { operation, progress, restart, rollBack } from "./operations.js";
import { outage } from "./outage.js";
import { back, lately, section, serviceCell, table } from "./parts.js";
import { revisions } from "./revisions.js";
import { USE_COLUMNS, graphs, total, usage, useCells } from "./usage.js";
import { byName, list } from "./words.js";

const MAX_ROWS = 200;
const TABS = { "": "Overview", logs: "Logs", history: "History", outage: "If a server dies" };

/** Shows a tab of a stack. `only` is the only service whose logs are shown, if it is not empty. */
export function stackPanel(name, tab, only, mayChange) {
  const services = servicesOf(name);
  if (!services.length) return [back(), h("p", { key: "gone" }, "There is no such stack. If it was removed, ", h("code", {}, "swarmctl stack logs"), " still has its logs for some days.")];
  const stack = application(services);
  const known = facts(stack);
  const isIdle = operation(name)?.ended !== null;
  if (tab === "logs") return [head(stack, tab), stackLogs(stack, only)];
  if (tab === "outage") return [head(stack, tab), outage(name)];
  return [
    head(stack, tab, mayChange && h("div", { class: "buttons" },
      h("button", { type: "button", disabled: !isIdle || !(known?.deploy?.number > 1), on: { click: () => rollBack(name) } }, "Roll back"),
      h("button", { type: "button", disabled: !isIdle, on: { click: () => restart(name) } }, "Restart"))),
    progress(name),
    tab === "history" ? revisions(name, known?.deploy, mayChange && isIdle) : overview(stack, known),
  ];
}

const head = ({ name, href, state }, tab, buttons) => h("div", { key: `title ${name}` },
  h("nav", { class: "siblings" }, back()),
  h("div", { class: "head" },
    h("div", { class: "names" }, h("h2", { class: "title" }, h("bdi", {}, name)), stateBadge(state)),
    h("nav", { class: "tabs", "aria-label": "Views of this stack" },
      Object.entries(TABS).map(([to, text]) => h("a", { href: `${href}/${to}`, "aria-current": to === tab && "page" }, text))),
    buttons));

function overview(stack, known) {
  const ids = stack.parts.map(({ service }) => service.id);
  const use = usage("services", ids.join());
  const troubles = troubleList(stack, 10);
  const volume = (data) => h("div", { class: "volume" },
    h("a", { class: "small quiet", href: `#/volumes/${encodeURIComponent(data.name)}` }, data.name), copies([data]));
  return [
    troubles[0].length > 0 && h("section", { key: "troubles", class: `notice ${stack.down.length ? "bad" : "wait"}` }, troubles),
    h("div", { key: "facts", class: "columns three" },
      section("Address", addresses(stack, 10)),
      section("Last deploy", lastDeploy(known)),
      section("Data", known && (known.data.length ? known.data.slice(0, MAX_ROWS).map(volume) : copies([])))),
    section("Services", serviceTable(stack, use.tasks)),
    section("Usage of all services", graphs(use, {}, {})),
    section("Lately", lately(cluster.lately.filter((event) => ids.includes(event.about)), 8)),
  ];
}

function serviceTable({ parts }, rates) {
  const rows = parts.slice(0, MAX_ROWS).map(({ service, state, running, wanted }) => {
    const tasks = tasksOf(service.id).filter((task) => task.node && !task.stopping);
    return [
      service.id, [serviceCell(service.id), h("a", { href: `#/service/${service.id}` }, shortName(service))], stateBadge(state),
      !["job", "done", "stopped"].includes(state) && `${running} of ${wanted}`, service.image.split("/").at(-1),
      list([...new Set(tasks.map((task) => nodeName(task.node)))].sort(byName), 3),
      ...useCells(total(tasks.map((task) => rates[task.id]).filter(Boolean))),
    ];
  });
  return [table(["Name", "State", "Tasks", "Image", "Servers", ...USE_COLUMNS], rows, USE_COLUMNS),
    parts.length > MAX_ROWS && h("p", { class: "quiet small" }, `and ${parts.length - MAX_ROWS} more`)];
}
