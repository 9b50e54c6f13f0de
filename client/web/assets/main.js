// Connects the parts: the session, the stream of changes, the address of the page, and the keyboard.

import { NotLoggedIn, call, lines, logIn, pause } from "./api.js";
import { cluster, servicesOf, take } from "./cluster.js";
import { headline } from "./condition.js";
import { doctorBadge, doctorPanel } from "./doctor.js";
import { h, show } from "./dom.js";
import { home } from "./home.js";
import { closeLogs } from "./logs.js";
import { nodePanel } from "./node.js";
import { overview, showWaiting, summary } from "./overview.js";
import { servicePanel } from "./service.js";
import { stackPanel } from "./stack.js";
import { volumesPanel } from "./volumes.js";
import * as yard from "./yard.js";

const SILENCE = 15000;
const REFRESH = 250;
const UNKNOWN = "The state of the applications is unknown";
const byId = (id) => document.getElementById(id);

let mayChange = false;
let problem = "";
let timer = 0;
let told = Infinity;

/** Returns the parts of the URL fragment: `stack/name/tab/service`, `service/id/tab/task`, `node/id`, `tasks`, `volumes/filter`, `doctor`, or nothing. */
function chosen() {
  try {
    return location.hash.slice(2).split("/").map(decodeURIComponent);
  } catch {
    return [""];
  }
}

/** Returns the name of the chosen view, which decides the layout, and a function that returns its panel. */
function view() {
  const [kind, id = "", tab, task = ""] = chosen();
  if (kind === "service") {
    const known = ["logs", "settings"].includes(tab) ? tab : "";
    return [known || "service", () => servicePanel(id, known, task, mayChange)];
  }
  if (kind === "stack") {
    const known = ["logs", "history", "outage"].includes(tab) ? tab : "";
    return [known || kind, () => stackPanel(id, known, task, mayChange)];
  }
  if (kind === "tasks") return ["overview", overview];
  if (kind === "node") return [kind, () => nodePanel(id, mayChange)];
  if (kind === "volumes") return [kind, () => volumesPanel(id)];
  return kind === "doctor" ? [kind, doctorPanel] : ["home", home];
}

function places(name) {
  const link = (to, isCurrent, ...content) => h("a", { href: `#/${to}`, "aria-current": isCurrent && "page" }, content);
  return [
    link("", !["overview", "node", "volumes", "doctor"].includes(name), "Applications"),
    link("tasks", ["overview", "node"].includes(name), "Tasks"),
    link("volumes", name === "volumes", "Volumes"),
    link("doctor", name === "doctor", h("span", { class: "name" }, "Doctor"), doctorBadge()),
  ];
}

/** Schedules a render of the panel. A burst of changes causes only one render. */
function refresh() {
  if (!timer) timer = setTimeout(render, REFRESH);
}

function render() {
  clearTimeout(timer);
  timer = 0;
  byId("problem").hidden = !(problem || cluster.problem);
  byId("problem").textContent = problem || cluster.problem;
  document.querySelector("main").hidden = !cluster.loaded;
  byId("places").hidden = !cluster.loaded;
  const [name, panel] = view();
  const [, id] = chosen();
  if (name !== "logs" || !(cluster.services.has(id) || servicesOf(id).length)) closeLogs();
  if (!cluster.loaded && cluster.problem) byId("headline").textContent = UNKNOWN;
  if (!cluster.loaded) return;
  document.body.dataset.view = name;
  show(byId("places"), places(name));
  show(byId("panel"), panel());
  showWaiting();
  yard.showHives();
  // Without a leader, nobody records that a task has ended.
  const isStale = Boolean(problem || cluster.problem || !cluster.managers.leader);
  document.body.classList.toggle("stale", isStale);
  const text = isStale ? UNKNOWN : headline();
  if (byId("headline").textContent !== text) byId("headline").textContent = text;
  byId("summary").textContent = summary();
  document.title = `${text} – Skep`;
  tell();
}

/** Announces new events to screen readers. */
function tell() {
  const events = cluster.lately.filter((event) => event.at > told);
  told = Math.max(...cluster.lately.map((event) => event.at), told === Infinity ? 0 : told);
  if (events.length) byId("told").textContent = events.slice(-3).map((event) => event.text).join(". ");
}

function markChosen() {
  const [kind, id] = chosen();
  yard.highlight(kind === "service" ? [id] : []);
  yard.choose(kind === "node" ? id : "");
}

function navigate() {
  const panel = byId("panel");
  // Otherwise fields would keep what the user has entered for the previous address.
  panel.replaceChildren();
  markChosen();
  render();
  panel.scrollTop = 0;
  panel.focus({ preventScroll: true });
  if (chosen()[0] === "node" && innerWidth <= 960) panel.scrollIntoView();
  else if (chosen()[0]) scrollTo(0, 0);
}

async function follow() {
  let wait = 500;
  for (;;) {
    const receive = (line) => {
      if (!line.startsWith("data: ")) return;
      wait = 500;
      problem = "";
      yard.update(take(JSON.parse(line.slice(6))));
      refresh();
    };
    try {
      await lines("events", undefined, receive, { silence: SILENCE });
    } catch (error) {
      if (error instanceof NotLoggedIn) return refuse(error);
    }
    problem = "The dashboard's server does not answer. Trying again.";
    refresh();
    await pause(wait);
    wait = Math.min(wait * 2, 5000);
  }
}

function refuse(error) {
  problem = "";
  cluster.loaded = false;
  closeLogs();
  render();
  byId("headline").textContent = "Log in";
  byId("summary").textContent = error.message;
}

addEventListener("hashchange", () => (location.hash.startsWith("#login=") ? location.reload() : navigate()));
addEventListener("refresh", refresh);
addEventListener("keydown", (event) => {
  if (event.target.closest("input, select, dialog") || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "Escape" && chosen()[0]) location.hash = "#/";
  if (event.key === "/" && byId("filter")) {
    event.preventDefault();
    byId("filter").focus();
  }
});
// Keep relative times such as "5 min ago" up to date.
setInterval(() => document.hidden || refresh(), 1000);

try {
  await logIn();
  mayChange = (await (await call("whoami")).json()).may_change;
  yard.start();
  markChosen();
  await follow();
} catch (error) {
  refuse(error);
}
