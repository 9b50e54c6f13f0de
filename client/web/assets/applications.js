// The parts that show an application: its state, its addresses, its last deploy and the copies of its data.

import { cluster, nodeName, tasksOf } from "./cluster.js";
import { TONES, troubles } from "./condition.js";
import { h } from "./dom.js";
import { Source } from "./source.js";
import { ago, byName, list, now, span } from "./words.js";

const OUTCOMES = { done: ["succeeded", "quiet"], failed: ["failed", "bad"], unfinished: ["not finished", "wait"], detached: ["detached", "quiet"] };

export const source = new Source();

/** Returns the last deploy and the data of an application, or `undefined` while they are unknown. */
export function facts({ id, stack }) {
  const all = source.read("applications", { every: 5 });
  const [known, key] = stack ? [all?.stacks, stack] : [all?.services, id];
  return known && Object.hasOwn(known, key) ? known[key] : undefined;
}

export const stateBadge = (state) => h("span", { class: `state ${TONES[state]}` }, state === "reduced" ? "up, reduced" : state);

export function troubleList(application, most) {
  const all = troubles(application).sort((a, b) => (b.tone === "bad") - (a.tone === "bad"));
  return [
    all.slice(0, most).map(({ service, tone, text }) => h("p", { class: `trouble ${tone}` }, text,
      tone !== "quiet" && [text.endsWith(".") ? " " : ". ", h("a", { href: `#/service/${service.id}/logs` }, "Logs")])),
    all.length > most && h("p", { class: "trouble quiet" }, `and ${all.length - most} more`),
  ];
}

const isLoopback = (host) => /^(127\.|localhost$|\[?::1\]?$)/.test(host);

/** Returns the address of a node that answers at a published port. */
function host(service, { only, is_on_node }) {
  if (only) return only;
  // The browser has reached this server, so that address works for the routing mesh too.
  if (!is_on_node && !isLoopback(location.hostname)) return location.hostname;
  const nodes = is_on_node ? tasksOf(service.id).map((task) => cluster.nodes.get(task.node)) : [...cluster.nodes.values()];
  const usable = nodes.filter((node) => node?.state === "ready" && /^[\da-f.:]+$/.test(node.address) && node.address !== "0.0.0.0");
  return usable.sort((a, b) => byName(a.name, b.name))[0]?.address;
}

export function addresses({ parts }, most) {
  const link = (url) => h("a", { href: url, target: "_blank", rel: "noopener noreferrer" }, url.replace(/^https?:\/\//, ""));
  const sites = new Set(parts.flatMap(({ service }) => service.sites));
  const ports = parts.flatMap(({ service }) => service.entrances.map((entrance) => {
    const address = host(service, entrance);
    if (!address) return h("span", {}, `port ${entrance.port}`);
    const text = `${/^[^[].*:|^:/.test(address) ? `[${address}]` : address}:${entrance.port}`;
    if (entrance.only && isLoopback(address)) return h("span", { class: "quiet small" }, `${text} on each server`);
    return entrance.scheme ? link(`${entrance.scheme}://${text}`) : h("span", {}, text);
  }));
  const all = [...[...sites].map(link), ...ports].sort((a, b) => !a.href - !b.href);
  if (!all.length) return h("span", { class: "quiet" }, "not published");
  return [all.slice(0, most).map((address) => h("div", {}, address)), all.length > most && h("div", { class: "quiet small" }, `and ${all.length - most} more`)];
}

export function outcome(deploy) {
  const [word, tone] = OUTCOMES[deploy.outcome];
  return h("span", { class: tone }, word);
}

export function lastDeploy(known) {
  const deploy = known?.deploy;
  if (!deploy) return known && h("span", { class: "quiet" }, "no history");
  return [
    h("div", {}, `Revision ${deploy.number} `, outcome(deploy)),
    h("div", { class: "quiet small" }, `${ago(deploy.at)} by `, h("bdi", {}, deploy.user)),
    deploy.error !== "" && h("div", { class: "bad small brief" }, deploy.error),
  ];
}

/** Tells whether volumes have a second copy. The weakest volume and the oldest copy count. */
export function copies(data) {
  if (!data.length) return h("span", { class: "quiet" }, "no data");
  const line = (tone, text) => h("div", { class: tone }, text);
  const age = (kind) => span(now() - Math.min(...data.map((volume) => volume[kind]?.time || Infinity)));
  const single = data.filter(({ standby, backup }) => !standby?.time && !backup?.time);
  const standbys = data.filter(({ standby }) => standby?.time).map(({ standby }) => nodeName(standby.node));
  const lacking = data.filter(({ standby }) => !standby?.time).map(({ name }) => name);
  const backups = data.map(({ backup }) => backup).filter((backup) => backup?.time);
  const isLate = backups.some(({ due }) => due && due < now());
  const failure = (kind) => {
    const error = data.find((volume) => volume[kind]?.error)?.[kind].error;
    return error && line("bad small brief", `The ${kind} fails: ${error}`);
  };
  return [
    single.length > 0 && line("wait", `only one server${single.length < data.length ? `: ${list(single.map(({ name }) => name), 1)}` : ""}`),
    standbys.length > 0 && lacking.length > single.length && line("wait", `no standby: ${list(lacking, 1)}`),
    !lacking.length && line("", `standby on ${list([...new Set(standbys)], 1)}, ${age("standby")} old`),
    backups.length > 0 && line(isLate ? "wait" : "", `backup ${age("backup")} ago${isLate ? ", late" : ""}`),
    failure("standby") || null, failure("backup") || null,
  ];
}
