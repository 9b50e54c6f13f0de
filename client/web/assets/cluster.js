// The latest state of the cluster that the server has sent.

export const cluster = {
  loaded: false,
  problem: "",
  nodes: new Map(),
  services: new Map(),
  tasks: new Map(),
  /** The latest end of a task, by service. */
  ends: new Map(),
  managers: { leader: "", members: [], voters: 0, reachable: 0, needed: 0 },
  waits: {},
  /** The worst failed check of a domain or a published port, by service. */
  failing: {},
  lately: [],
};

export const HUES = 12;
const hues = new Map();
const byService = new Map();
/** The ID of the task that has ended last, by service. */
const lastEnded = new Map();

/** Applies a message from the server. Returns a summary of the changes. */
export function take(message) {
  for (const part of ["problem", "managers", "waits", "failing", "lately", "loaded"]) {
    if (part in message) cluster[part] = message[part];
  }
  const isWhole = "loaded" in message;
  for (const kind of ["nodes", "services", "ends"]) {
    if (isWhole) cluster[kind].clear();
    for (const [id, value] of Object.entries(message[kind] ?? {})) {
      if (value) cluster[kind].set(id, value);
      else cluster[kind].delete(id);
    }
  }
  if (isWhole) {
    cluster.tasks.clear();
    byService.clear();
  }
  const tasks = Object.entries(message.tasks ?? {});
  for (const [id, task] of tasks) {
    const old = cluster.tasks.get(id);
    if (old) byService.get(old.service)?.delete(id);
    if (task) {
      cluster.tasks.set(id, task);
      if (!byService.has(task.service)) byService.set(task.service, new Set());
      byService.get(task.service).add(id);
    } else {
      cluster.tasks.delete(id);
      if (old) lastEnded.set(old.service, id);
    }
  }
  if ("services" in message) forgetRemoved();
  chooseHues();
  return {
    isWhole,
    tasks: tasks.map(([id]) => id),
    hasServices: "services" in message,
    hasNodes: "nodes" in message,
  };
}

export const tasksOf = (service) => [...(byService.get(service) ?? [])].map((id) => cluster.tasks.get(id));

/** Returns a text that changes when a task of the service ends. */
export const endings = (service) => `${lastEnded.get(service)} ${cluster.lately.findLast((event) => event.about === service)?.at}`;

export const nodeName = (id) =>
  (cluster.nodes.get(id) ?? [...cluster.nodes.values()].find((node) => node.swarmd === id))?.name ?? id.slice(0, 8);

export const servicesOf = (stack) => [...cluster.services.values()].filter((service) => stack && service.stack === stack);

/** Returns the name of a service without that of its stack. */
export const shortName = ({ name, stack }) => (stack && name.startsWith(`${stack}_`) ? name.slice(stack.length + 1) : name);

export function taskName(task) {
  const service = cluster.services.get(task.service)?.name ?? task.service.slice(0, 8);
  return `${service}.${task.slot || nodeName(task.node)}`;
}

/** Whether an update would replace the task. */
export const isOld = (task) => {
  const service = cluster.services.get(task.service);
  return service != null && service.spec !== task.spec;
};

export const isUpdating = (service) => ["updating", "rolling back"].includes(service.update?.state);

/** Returns the index of a service's colour. All browsers choose the same one while there are enough colours. */
export const hue = (service) => hues.get(service) ?? 0;

function forgetRemoved() {
  for (const map of [hues, lastEnded]) {
    for (const id of map.keys()) if (!cluster.services.has(id)) map.delete(id);
  }
}

function chooseHues() {
  const known = [...cluster.services.values()].filter((service) => !hues.has(service.id));
  if (!known.length) return;
  known.sort((a, b) => a.created - b.created || (a.id < b.id ? -1 : 1));
  const uses = Array(HUES).fill(0);
  for (const id of cluster.services.keys()) if (hues.has(id)) uses[hues.get(id)]++;
  for (const { id } of known) {
    const free = uses.indexOf(Math.min(...uses));
    uses[free]++;
    hues.set(id, free);
  }
}
