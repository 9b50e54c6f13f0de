// @ts-check
// Shows what happens to a stack if a server dies.

import { h } from "./dom.js";
import { section, table } from "./parts.js";
import { Source } from "./source.js";

/** @typedef {{ node: string, name: string, effect: string, details: string }} Effect */

/** @type {Record<string, string>} */
const TONES = { "stays-up": "quiet", waits: "bad", lost: "bad" };

const source = new Source();

/**
 * Shows a table for each server.
 * @param {string} stack
 */
export function outage(stack) {
  const all = /** @type {Effect[] | null} */ (source.read(`outage/${encodeURIComponent(stack)}`, { every: 60 }));
  if (!all) return source.problem !== "" && h("p", { key: "problem", class: "bad" }, source.problem);
  if (!all.length) return h("p", { key: "idle", class: "quiet" }, "No service runs, and the stack has no data.");
  return [...new Set(all.map(({ node }) => node))].map((dead) => {
    const rows = all.filter(({ node }) => node === dead)
      .map(({ name, effect, details }) => [`${name} ${effect}`, name, h("span", { class: TONES[effect] ?? "wait" }, details)]);
    return section(`If ${dead} dies`, table(["Service or volume", "Effect"], rows));
  });
}
