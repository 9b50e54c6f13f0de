// A small graph of one or two figures over time.

import { h } from "./dom.js";
import { span } from "./words.js";

/** The shortest time that a graph shows, and the pause that interrupts a line, in seconds. */
const MIN_SPAN = 60;
const GAP = 45;
/** A mark is only drawn up to this multiple of the highest figure. Otherwise the line would be flat. */
const MAX_MARK = 8;

/**
 * Draws `series`, which are pairs of a name and a function of a sample, and `marks`, which are pairs of a name and a
 * value. `text` formats a value. The top of the graph is `least` times a power of two.
 */
export function graph({ title, text, least, series, marks, samples, absent, isCurrent }) {
  const last = samples.at(-1);
  const seconds = Math.max(MIN_SPAN, last ? last.at - samples[0].at : 0);
  const values = series.flatMap(([, value]) => samples.map(value)).filter((value) => value != null);
  const peak = Math.max(least, ...values);
  const drawn = marks.filter(([, value]) => values.length && value <= peak * MAX_MARK);
  const top = least * 2 ** Math.ceil(Math.log2(Math.max(peak, ...drawn.map(([, value]) => value)) / least));
  const y = (value) => (100 - (100 * value) / top).toFixed(1);
  const x = (at) => (100 - (100 * (last.at - at)) / seconds).toFixed(1);
  const lines = series.map(([, value], i) => runs(samples, value).map((run) => {
    const points = run.map((sample) => `${x(sample.at)} ${y(value(sample))}`).join("L");
    return [series.length === 1 && h("path", { class: "area", d: `M${x(run[0].at)} 100L${points}V100Z` }),
      h("path", { class: `series-${i}`, d: `M${points}h0` })];
  }));
  const current = series.map(([name, value], i) => isCurrent && last && value(last) != null &&
    h("span", { class: `key series-${i}` }, h("strong", {}, text(value(last))), ` ${name}`));
  return h("figure", { class: "graph" },
    h("figcaption", {}, h("span", {}, title), h("span", { class: "quiet small" }, values.length > 0 && `0 to ${text(top)}, ${span(seconds)}`)),
    h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
      drawn.map(([name, value]) => h("path", { class: name, d: `M0 ${y(value)}H100` })), lines),
    h("p", { class: "small" }, current.some(Boolean) ? current : h("span", { class: "quiet" }, absent),
      marks.map(([name, value]) => h("span", { class: `key quiet ${drawn.some(([it]) => it === name) ? name : ""}` }, `${text(value)} ${name}`))));
}

/** Splits the samples where a figure is missing, or where the page has not asked for some time. */
function runs(samples, value) {
  const all = [];
  samples.forEach((sample, i) => {
    if (value(sample) == null) return;
    const before = samples[i - 1];
    if (!before || value(before) == null || sample.at - before.at > GAP) all.push([]);
    all.at(-1).push(sample);
  });
  return all;
}
