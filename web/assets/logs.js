// The live view of a service's logs.

import { lines, pause } from "./api.js";
import { cluster, nodeName, taskName } from "./cluster.js";
import { h } from "./dom.js";

const MAX_LINES = 1000;
const names = new Map();

/** Returns an element that shows the logs of a service while it is on the page. */
export function logs(wanted) {
  const key = `logs ${wanted.service}`;
  const existing = [...document.getElementsByClassName("logs")].find((element) => element.key === key);
  // The page keeps the existing element. A new one would connect once more.
  if (existing) return h("div", { key, class: "logs", "data-own": true });
  const box = h("div", { key, class: "logs", "data-own": true, tabindex: 0, role: "log", "aria-live": "off", "aria-label": "Logs" });
  queueMicrotask(() => follow(box, wanted));
  return box;
}

async function follow(box, wanted) {
  const stop = new AbortController();
  const watch = setInterval(() => box.isConnected || stop.abort(), 500);
  let last = "";
  const seen = new Set();
  const take = (line) => {
    const { at, task, node, text, error, end } = JSON.parse(line);
    if (end) return;
    const id = `${at} ${task} ${text}`;
    if (seen.has(id)) return;
    seen.add(id);
    if (seen.size > MAX_LINES) seen.delete(seen.values().next().value);
    if (at > last) last = at;
    add(box, at, h("p", { class: error && "bad" }, h("b", {}, `${name(task, node)} `), text));
  };
  while (!stop.signal.aborted) {
    await lines("logs", { ...wanted, ...(last && { since: last }) }, take, { signal: stop.signal }).catch(() => {});
    await pause(1000);
  }
  clearInterval(watch);
}

/** Inserts a line in timestamp order. Lines from different nodes arrive out of order. */
function add(box, at, line) {
  const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
  line.at = at;
  let before = box.lastChild;
  while (before && before.at > at) before = before.previousSibling;
  box.insertBefore(line, before ? before.nextSibling : box.firstChild);
  while (box.childElementCount > MAX_LINES) box.firstChild.remove();
  if (isAtEnd) box.scrollTop = box.scrollHeight;
}

/** The name of a task. Tasks that have ended are only known if they were seen before. */
function name(id, node) {
  const task = cluster.tasks.get(id);
  if (task) names.set(id, taskName(task));
  return names.get(id) ?? nodeName(node);
}
