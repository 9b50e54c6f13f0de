// Decides what the users of an application notice. An application is a stack, or a service that belongs to none.

import { cluster, isUpdating, nodeName, shortName, tasksOf } from "./cluster.js";
import { byName, list, now } from "./words.js";

/** After a failure, a new task counts only after these seconds. Otherwise a crash loop would be up half of the time. */
const PROBATION = 10;
/** The seconds for which a failure is shown. */
const RECENT = 600;
/** The seconds for which a new service is starting, and not down. */
const FIRST_START = 120;

/** The states with their tones, the worst first. */
export const TONES = { down: "bad", "partly down": "bad", starting: "wait", reduced: "wait", up: "good", stopped: "quiet", done: "quiet", job: "quiet" };
const rank = (state) => Object.keys(TONES).indexOf(state);

const isLost = (task) => cluster.nodes.get(task.node)?.state === "down";

/** Returns the state of a service, its numbers of tasks, and the cause if tasks are missing. */
export function condition(service) {
  const tasks = tasksOf(service.id).filter((task) => !task.stopping);
  const end = cluster.ends.get(service.id);
  const isUnproven = (task) => end?.failed && Math.abs(task.since - end.at) < 60 && task.since >= end.at && now() - task.since < PROBATION;
  const missing = tasks.filter((task) => task.state !== "running" || isLost(task) || isUnproven(task));
  const running = tasks.length - missing.length;
  const wanted = service.replicas ?? tasks.length;
  const as = (state, cause = "") => ({ service, state, running, wanted, cause });
  if (service.mode.endsWith("job")) return as("job", end?.failed && !running ? end.reason || "it has failed" : "");
  if (service.stopped) return as("stopped");
  const isRestarted = end?.failed && now() - end.at < RECENT && end.at >= (service.update?.started ?? 0) && service.update?.state !== "rolled back";
  const failing = running > 0 && cluster.failing[service.id];
  if (failing && (failing.state === "down" || running >= wanted)) return { ...as(failing.state, failing.problem), isFailing: true };
  if (running > 0 && running >= wanted) return as("up", isRestarted ? end.reason : "");
  if (!tasks.length && end && !end.failed) return as("done");
  const isNew = now() - service.created < FIRST_START && !end && missing.every((task) => task.node || now() - task.since < 3);
  return as(running ? "reduced" : isNew ? "starting" : "down", cause(service, missing, end));
}

function cause(service, missing, end) {
  const lost = missing.find(isLost);
  const unplaced = missing.find((task) => !task.node && task.reason);
  if (lost) return `${nodeName(lost.node)} is down`;
  const holder = unplaced && [...cluster.nodes.values()].find((node) => node.state === "down" && unplaced.reason.includes(` is on ${node.name},`));
  if (holder) return `its data is on ${holder.name}, which is down. Start that server, or see the doctor`;
  if (unplaced) return unplaced.reason;
  if (end?.failed && (!missing.length || now() - end.at < RECENT)) return end.reason;
  const wait = cluster.waits[service.id]?.tasks[0];
  return wait ? `it waits for ${wait.reason}` : "";
}

/** Returns the application with these services. */
export function application(services) {
  const [{ id, name, stack }] = services;
  const parts = services.toSorted((a, b) => byName(a.name, b.name)).map(condition);
  const serving = parts.filter(({ state }) => rank(state) <= rank("up"));
  const down = parts.filter(({ state }) => state === "down");
  const worst = parts.map(({ state }) => state).sort((a, b) => rank(a) - rank(b))[0];
  // While a service with an address still answers, users may get a part of the application, or an error page.
  const entries = serving.filter(({ service }) => service.sites.length || service.entrances.some((entrance) => entrance.scheme));
  const answers = (entries.length ? entries : serving).some(({ state, running }) => running > 0 && state !== "down");
  return {
    id: stack ? "" : id, stack, name: stack || name, parts, down,
    href: stack ? `#/stack/${encodeURIComponent(stack)}` : `#/service/${id}`,
    state: worst === "down" && answers ? "partly down" : worst,
  };
}

/** Returns all applications, ordered by name. */
export function applications() {
  const groups = Map.groupBy(cluster.services.values(), (service) => (service.stack ? `stack ${service.stack}` : service.id));
  return [...groups.values()].map(application).sort((a, b) => byName(a.name, b.name));
}

/** Returns what is wrong with the services of an application, as `{ service, tone, text }`. */
export function troubles({ parts }) {
  return parts.flatMap(({ service, state, running, wanted, cause, isFailing }) => {
    const say = (tone, text, reason) => ({ service, tone, text: `${shortName(service)} ${text}${reason ? `: ${reason}` : ""}` });
    if (isFailing) return say(TONES[state], { starting: "is starting", reduced: "works only in part" }[state] ?? "runs, but does not work", cause);
    if (state === "down") return say("bad", "does not run", cause);
    if (state === "job" && cause) return say("wait", "has failed", cause);
    if (/paused/.test(service.update?.state)) return say("wait", `runs ${running} of ${wanted} tasks, and its update is paused`, service.update.message);
    if (isUpdating(service)) return say("quiet", service.update.state === "updating" ? "is being updated" : "is being rolled back");
    if (state === "up" && cause) return say("wait", "was restarted after a failure", cause);
    return state === "reduced" ? say("wait", `runs ${running} of ${wanted} tasks`, cause) : [];
  });
}

/** Says what users notice. The state of servers and updates matters only through that. */
export function headline() {
  const all = applications();
  const inState = (...states) => all.filter(({ state }) => states.includes(state));
  const are = (some, words) => some.length > 0 && `${list(some.map(({ name }) => name), 2)} ${some.length > 1 ? "are" : "is"} ${words}`;
  const [down, partly, up] = [inState("down"), inState("partly down"), inState("up", "reduced")];
  if (!down.length && partly.length === 1) {
    const names = partly[0].down.map(({ service }) => shortName(service));
    return `${are(partly, "partly down")}: ${list(names, 2)} ${names.length > 1 ? "do" : "does"} not ${partly[0].down.some(({ isFailing }) => isFailing) ? "work" : "run"}`;
  }
  const bad = [are(down, "down"), are(partly, "partly down")].filter(Boolean).join("; ");
  const good = up.length > 2 ? `${inState("stopped").length ? "" : "All "}${up.length} applications are up` : are(up, "up");
  return bad || are(inState("starting"), "starting") || good || "No application runs";
}
