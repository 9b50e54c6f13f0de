// The picture of the cluster. Each node is a skep (a straw beehive), with a cell for each task.
// Nodes without tasks are only listed below the hives.

import { cluster, hue, isOld, isUpdating, nodeName, taskName } from "./cluster.js";
import { colours, drawCells, drawSkep, prepare, readColours, skep } from "./comb.js";
import { h, show } from "./dom.js";
import { byName, count, now, span } from "./words.js";

const GROW = 260;
const FLIGHT = 650;
const MAX_FLIGHTS = 60;
/** The height of the text below a hive. */
const LABEL = 42;
/** The seconds for which a node keeps its hive after its last task. Otherwise a task that restarts would move all hives. */
const LINGER = 30;

const list = document.getElementById("hives");
const empty = document.getElementById("empty");
const nodeList = document.getElementById("nodes");
const tip = document.getElementById("tip");
const calm = matchMedia("(prefers-reduced-motion: reduce)");

/** The hives by node: `cells` has a task, or nothing, for each place in the comb. */
const hives = new Map();
const places = new Map();
/** The nodes to draw, with their changed cells, or with `null` to draw everything. */
const dirty = new Map();
let shape = null;
let capacity = 0;
/** The last time at which a node had a task, for the nodes that have a hive. */
const occupied = new Map();
let highlighted = new Set();
let chosen = "";
let frame = 0;
let columns = 1;
/** The node that the tab key reaches. The arrow keys reach the others. */
let current = "";

export function start() {
  readColours();
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
    readColours();
    redraw();
  });
  new ResizeObserver(() => layOut()).observe(list);
  list.addEventListener("pointermove", point);
  list.addEventListener("pointerleave", () => (tip.hidden = true));
  nodeList.addEventListener("keydown", move);
  nodeList.addEventListener("focusin", (event) => {
    current = event.target.dataset.node ?? current;
    showHives();
  });
  list.addEventListener("click", (event) => {
    const task = under(event);
    if (!task || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    location.hash = `#/service/${task.service}`;
  });
}

/** Shows the services with these IDs over all nodes, or all services if the list is empty. */
export function highlight(services) {
  if ([...highlighted].join() === services.join()) return;
  highlighted = new Set(services);
  redraw();
}

/** Marks the node that the panel shows. */
export function choose(node) {
  if (chosen === node) return;
  chosen = node;
  showHives();
}

/** Shows the changes that a message contained. */
export function update({ isWhole, tasks, hasServices, hasNodes }) {
  if (isWhole || (hasNodes && [...cluster.nodes.keys()].sort().join() !== [...hives.keys()].sort().join())) {
    rebuild();
  } else {
    for (const id of tasks) change(id);
  }
  if (isWhole || hasNodes) showHives();
  fit();
  // Cells look different while their service is updated. Hives look different while their node is down.
  if (hasServices || hasNodes) redraw();
  schedule();
}

function rebuild() {
  const old = new Map(hives);
  hives.clear();
  places.clear();
  for (const id of cluster.nodes.keys()) hives.set(id, { cells: [], canvas: old.get(id)?.canvas });
  const tasks = [...cluster.tasks.values()].filter((task) => task.node);
  tasks.sort((a, b) => hue(a.service) - hue(b.service) || (a.service < b.service ? -1 : a.service > b.service) || a.slot - b.slot);
  for (const task of tasks) put(task, false);
  redraw();
}

/** Puts a task into the lowest free place of its node. */
function put(task, isAnimated) {
  const hive = hives.get(task.node);
  if (!hive) return null;
  let place = hive.cells.findIndex((cell) => !cell);
  if (place < 0) place = hive.cells.length;
  const cell = { task, place, from: isAnimated ? performance.now() : 0, gone: false };
  hive.cells[place] = cell;
  places.set(task.id, cell);
  mark(cell);
  return cell;
}

/** Makes sure that a cell is drawn. */
function mark(cell) {
  const node = cell.task.node;
  if (!dirty.has(node)) dirty.set(node, new Set());
  dirty.get(node)?.add(cell);
}

function change(id) {
  const task = cluster.tasks.get(id);
  const cell = places.get(id);
  if (cell) {
    mark(cell);
    if (task && task.node === cell.task.node) {
      cell.task = task;
      return;
    }
    places.delete(id);
    cell.gone = true;
    cell.from = performance.now();
  }
  if (task?.node) {
    const from = cell ? null : predecessor(task);
    const to = put(task, true);
    if (from && to) fly(from, to);
  }
}

/** Returns the cell of the task that this one replaces, if that is on another node. */
function predecessor(task) {
  if (!task.slot || calm.matches || document.hidden || isDim(task)) return null;
  for (const hive of hives.values()) {
    for (const cell of hive.cells) {
      if (!cell || cell.task.service !== task.service || cell.task.slot !== task.slot) continue;
      if (cell.task.node !== task.node && (cell.gone || cell.task.stopping)) return cell;
    }
  }
  return null;
}

const isDim = (task) => highlighted.size > 0 && !highlighted.has(task.service);

function position(cell) {
  const canvas = hives.get(cell.task.node)?.canvas;
  const place = shape?.cells[cell.place];
  if (!canvas?.offsetParent || !place) return null;
  const box = canvas.getBoundingClientRect();
  return [box.left + scrollX + place[0], box.top + scrollY + place[1], box.bottom > 0 && box.top < innerHeight];
}

function fly(from, to) {
  if (document.getElementsByClassName("flight").length >= MAX_FLIGHTS) return;
  const [start, end] = [position(from), position(to)];
  if (!start || !end || !(start[2] || end[2])) return;
  const size = shape.r * 1.8;
  const bee = h("i", { class: `flight hue-${hue(to.task.service)}` });
  bee.style.width = bee.style.height = `${size}px`;
  bee.style.left = bee.style.top = `${-size / 2}px`;
  document.body.append(bee);
  const at = ([x, y], scale) => ({ transform: `translate(${x}px, ${y}px) scale(${scale})` });
  const top = [(start[0] + end[0]) / 2, Math.min(start[1], end[1]) - 24];
  const flight = bee.animate([at(start, 1), at(top, 1.25), at(end, 1)], { duration: FLIGHT, easing: "ease-in-out" });
  flight.onfinish = flight.oncancel = () => bee.remove();
  to.from = performance.now() + FLIGHT - GROW / 2;
}

/** Shows the names and numbers of tasks of all nodes. */
export function showHives() {
  const tasks = new Map();
  for (const task of cluster.tasks.values()) tasks.set(task.node, (tasks.get(task.node) ?? 0) + 1);
  const nodes = [...cluster.nodes.values()].sort((a, b) => b.manager - a.manager || byName(a.name, b.name));
  const before = occupied.size;
  for (const { id } of nodes) if (tasks.has(id)) occupied.set(id, now());
  for (const [id, time] of occupied) if (now() - time > LINGER || !cluster.nodes.has(id)) occupied.delete(id);
  const busy = nodes.filter((node) => occupied.has(node.id));
  const idle = nodes.filter((node) => !occupied.has(node.id)).sort((a, b) => (a.state === "ready") - (b.state === "ready"));
  const reached = cluster.nodes.has(current) ? current : (busy[0] ?? idle[0])?.id;
  const item = (node) => {
    const number = tasks.get(node.id) ?? 0;
    const hasHive = occupied.has(node.id);
    const leads = node.id === cluster.managers.leader;
    const state = node.state !== "ready" ? node.state : { active: "", pause: "paused", drain: "drained" }[node.availability];
    const label = [node.name, leads && "leads the cluster", state, count(number, "task")].filter(Boolean).join(", ");
    return h("li", { key: node.id },
      h("a", { class: `hive ${node.state}${node.id === chosen ? " chosen" : ""}`, href: `#/node/${node.id}`, "aria-label": label,
               "data-node": node.id, "aria-current": node.id === chosen && "true", tabindex: node.id === reached ? 0 : -1 },
        hasHive && h("canvas", { "data-own": true, "data-node": node.id }),
        h("span", { class: leads ? "name leads" : "name" }, node.name),
        (state || hasHive) && h("span", { class: "note" }, state || String(number))));
  };
  show(list, busy.map(item));
  show(empty, idle.length > 0 && [h("h2", {}, `${count(idle.length, "node")} without tasks`), h("ul", {}, idle.map(item))]);
  for (const canvas of list.getElementsByTagName("canvas")) {
    const hive = hives.get(canvas.dataset.node);
    if (hive && hive.canvas !== canvas) {
      hive.canvas = canvas;
      dirty.set(canvas.dataset.node, null);
    }
  }
  if (occupied.size !== before) layOut();
  schedule();
}

/** Chooses a new shape if the tasks do not fit any more, or have become much fewer. */
function fit() {
  const needed = Math.max(4, ...[...hives.values()].map((hive) => hive.cells.length));
  if (needed > capacity || needed < capacity * 0.6) {
    capacity = Math.ceil(needed * 1.12);
    layOut();
  }
}

/** Gives the hives the largest size at which all fit into the window. A minimum size keeps them readable. */
function layOut() {
  const nodes = occupied.size;
  const room = list.clientWidth;
  if (!nodes || !room) return;
  const isPhone = room < 600;
  const gap = isPhone ? 8 : 14;
  const height = isPhone ? innerHeight * 0.55 : innerHeight - 260;
  // A hive with a few tasks does not need much room.
  const [least, most] = isPhone ? [66, 112] : [78, Math.min(310, Math.max(140, 52 * Math.sqrt(capacity)))];
  const widthFor = (number) => (room - gap * (number - 1)) / number;
  columns = Math.max(1, Math.min(nodes, Math.floor((room + gap) / (least + gap))));
  let width = Math.min(most, widthFor(columns));
  for (let rows = 1; rows <= nodes; rows++) {
    const number = Math.ceil(nodes / rows);
    const possible = Math.min(most, widthFor(number), (height / rows - LABEL - gap) / 0.85);
    // Add a row only if it makes the hives more than 15% wider.
    if (possible > width * 1.15) [columns, width] = [number, possible];
  }
  width = Math.floor(width);
  list.style.gridTemplateColumns = `repeat(${columns}, ${width}px)`;
  list.classList.toggle("small", width < 110);
  let r = Math.max(13, width / 9);
  while (r > 2.5 && skep(width, r, capacity).height > width * 0.9) r -= 0.25;
  shape = skep(width, r, capacity);
  redraw();
}

function redraw() {
  for (const id of hives.keys()) dirty.set(id, null);
  schedule();
}

function schedule() {
  if (!frame && dirty.size) frame = requestAnimationFrame(draw);
}

function draw(time) {
  frame = 0;
  if (!shape) return;
  const changed = [...dirty];
  dirty.clear();
  for (const [id, cells] of changed) {
    const hive = hives.get(id);
    if (hive?.canvas) drawHive(id, hive, cells, time);
  }
  schedule();
}

/** Draws a hive, or only some of its cells. Those that still move are marked for the next frame. */
function drawHive(id, hive, cells, time) {
  const isDown = cluster.nodes.get(id)?.state === "down";
  const context = cells ? hive.canvas.getContext("2d") : prepare(hive.canvas, shape.width, shape.height);
  const drawn = [];
  for (const cell of cells ?? hive.cells) {
    const place = cell && shape.cells[cell.place];
    if (!place) continue;
    let grown = calm.matches ? 1 : Math.min(1, Math.max(0, (time - cell.from) / GROW));
    if (grown < 1) mark(cell);
    if (cell.gone) {
      if (grown === 1 && hive.cells[cell.place] === cell) hive.cells[cell.place] = undefined;
      grown = 1 - grown;
    }
    const colour = isDim(cell.task) ? colours.dim : colours[`hue-${hue(cell.task.service)}`];
    drawn.push([...place, colour, isDim(cell.task) ? "full" : look(cell.task), grown * (cell.task.stopping ? 0.55 : 1)]);
  }
  while (hive.cells.length && !hive.cells.at(-1)) hive.cells.pop();
  drawSkep(context, shape, isDown, cells && drawn);
  drawCells(context, shape.r, drawn);
}

export function look(task) {
  if (task.state !== "running" && !task.stopping) return "ring";
  const service = cluster.services.get(task.service);
  return service && isUpdating(service) && isOld(task) ? "pale" : "full";
}

function move(event) {
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
  if (!step) return;
  event.preventDefault();
  const links = [...nodeList.getElementsByTagName("a")];
  const from = links.indexOf(document.activeElement);
  const to = from < occupied.size ? Math.min(from + step, occupied.size) : from + Math.sign(step);
  links[to]?.focus();
}

/** Returns the task under the pointer. */
function under(event) {
  const canvas = event.target.closest?.(".hive")?.querySelector("canvas");
  if (!canvas || !shape) return null;
  const box = canvas.getBoundingClientRect();
  const [x, y] = [event.clientX - box.left, event.clientY - box.top];
  const place = shape.cells.findIndex(([cx, cy]) => (cx - x) ** 2 + (cy - y) ** 2 < (shape.r * 0.95) ** 2);
  const cell = hives.get(canvas.dataset.node)?.cells[place];
  return cell && !cell.gone ? cell.task : null;
}

function point(event) {
  const task = event.pointerType === "touch" ? null : under(event);
  tip.hidden = !task;
  if (!task) return;
  const state = task.stopping ? "stops" : task.state === "running" ? `runs for ${span(now() - task.since)}` : task.reason || task.state;
  tip.textContent = `${taskName(task)} on ${nodeName(task.node)}: ${state}`;
  const x = Math.min(event.clientX + 14, innerWidth - tip.offsetWidth - 8);
  const y = event.clientY + 18 + tip.offsetHeight > innerHeight ? event.clientY - tip.offsetHeight - 10 : event.clientY + 18;
  tip.style.transform = `translate(${x}px, ${y}px)`;
}
