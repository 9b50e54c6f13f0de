// The history of a stack.

import { outcome } from "./applications.js";
import { h } from "./dom.js";
import { changeList, rollBack } from "./operations.js";
import { Source } from "./source.js";
import { ago } from "./words.js";

const source = new Source();

/** Lists the revisions. `last` is the last deploy, as far as it is known. */
export function revisions(stack, last, mayChange) {
  const all = source.read(`revisions/${encodeURIComponent(stack)}`, { version: `${last?.number} ${last?.outcome} ${last?.at}` });
  if (!all) return source.problem !== "" && h("p", { key: "problem", class: "bad" }, source.problem);
  if (!all.length) return h("p", { key: "none", class: "quiet" }, "This stack has no history. ", h("code", {}, "swarmctl deploy"), " records one.");
  return h("ol", { key: "revisions", class: "revisions" }, all.map((revision, i) => h("li", { key: revision.number },
    h("div", {},
      h("h3", {}, `Revision ${revision.number} `, outcome(revision)),
      h("p", { class: "quiet small" }, h("time", { title: `${new Date(revision.at * 1000)}` }, ago(revision.at)), " by ", h("bdi", {}, revision.user)),
      revision.commit !== "" && h("p", { class: "quiet small" }, "commit ", h("code", {}, revision.commit))),
    h("div", {}, changes(stack, revision)),
    mayChange && i > 0 && revision.outcome !== "failed" &&
      h("button", { type: "button", on: { click: () => rollBack(stack, revision.number) } }, `Roll back to ${revision.number}`))));
}

const changes = (stack, { rollback_to, changes, error }) => [
  rollback_to > 0 && h("p", {}, `A rollback to revision ${rollback_to}.`),
  changes?.length ? changeList(stack, changes, "settings")
    : h("p", { class: "quiet" }, changes ? "No service has changed." : "The changes are unknown, because the revision before is gone."),
  error !== "" && h("pre", { class: "bad" }, error),
];
