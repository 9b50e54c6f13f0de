// The lines of a log: their stream from the server, and the box that shows them.

import { pieces } from "./ansi.js";
import { lines, pause } from "./api.js";
import { h, refresh } from "./dom.js";
import { clock } from "./words.js";

/** The oldest lines are dropped beyond these limits. */
export const MAX_LINES = 3000;
const MAX_CHARACTERS = 1_000_000;
const MAX_MARKS = 20;
const FLUSH = 150;

/** The words for levels that get a colour in lines without colours. */
const LEVEL = /\b(?:(ERROR|FATAL|PANIC|CRITICAL)|WARN|WARNING)\b|(?<=level"?[=:] ?"?)(?:(error|fatal|panic)|warn(?:ing)?)\b/;

/** Follows a log until `close`. `describe` returns the name and the colour for a line. */
export class Logbook {
  box = h("div", { key: Symbol(), class: "logs", tabindex: 0, role: "log", "aria-live": "off", "aria-label": "Logs" });
  /** The lines in the order of their times. */
  entries = [];
  problem = "";
  /** Whether the box scrolls with new lines. */
  isAtEnd = true;
  #wanted;
  #describe;
  #search = null;
  #characters = 0;
  #stop = null;
  #timer = 0;
  #top = 0;

  constructor(wanted, describe) {
    this.#wanted = wanted;
    this.#describe = describe;
    this.box.addEventListener("scroll", () => this.#scrolled());
    this.resume();
  }

  get isPaused() {
    return this.#stop.signal.aborted;
  }

  /** The number of lines that the search finds. */
  get found() {
    return this.entries.filter((entry) => this.#matches(entry)).length;
  }

  close() {
    this.#stop.abort();
  }

  /** Continues after the last line. */
  async resume() {
    const { signal } = this.#stop = new AbortController();
    while (!signal.aborted) {
      this.problem = "";
      const since = this.entries.at(-1)?.at;
      await lines("logs", { ...this.#wanted, since }, (line) => this.#take(JSON.parse(line)), { signal }).catch((error) => {
        if (!signal.aborted) this.problem = error.message;
      });
      await pause(1000);
    }
  }

  /** Shows only the lines that contain this text, in any case. */
  search(text) {
    this.#search = text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "gi") : null;
    for (const entry of this.entries) entry.element = null;
    this.box.replaceChildren();
    this.toEnd();
  }

  toEnd() {
    this.isAtEnd = true;
    this.#flush();
  }

  #scrolled() {
    const { scrollTop, scrollHeight, clientHeight } = this.box;
    // A smaller window also moves the end out of sight. Only scrolling up means that the user reads old lines.
    if (scrollHeight - scrollTop - clientHeight < 8) this.isAtEnd = true;
    else if (scrollTop < this.#top) this.isAtEnd = false;
    this.#top = scrollTop;
  }

  #take({ at, service, task, node, text: raw, error, end }) {
    if (end != null) {
      this.problem = end;
      return;
    }
    // Lines from different nodes arrive out of order, and a new stream repeats the last ones.
    const place = this.entries.findLastIndex((entry) => entry.at <= at) + 1;
    for (let i = place - 1; this.entries[i]?.at === at; i--) {
      if (this.entries[i].task === task && this.entries[i].raw === raw) return;
    }
    this.entries.splice(place, 0, { at, service, task, node, raw, error });
    this.#characters += raw.length;
    while (this.entries.length > MAX_LINES || this.#characters > MAX_CHARACTERS) {
      const old = this.entries.shift();
      this.#characters -= old.raw.length;
      old.element?.remove();
    }
    this.#timer ||= setTimeout(() => this.#flush(), FLUSH);
  }

  #matches(entry) {
    entry.pieces ??= withLevel(pieces(entry.raw));
    entry.text ??= entry.pieces.map((piece) => piece.text).join("");
    return !this.#search || entry.text.search(this.#search) >= 0;
  }

  #flush() {
    clearTimeout(this.#timer);
    this.#timer = 0;
    let next = null;
    for (const entry of this.entries.toReversed()) {
      if (!entry.element && this.#matches(entry)) entry.element = this.box.insertBefore(this.#draw(entry), next);
      next = entry.element ?? next;
    }
    if (this.isAtEnd) this.box.scrollTop = this.box.scrollHeight;
    this.#top = this.box.scrollTop;
    refresh();
  }

  #draw(entry) {
    const { name, title, hue } = this.#describe(entry);
    const time = new Date(parseFloat(entry.at) * 1000);
    const matches = this.#search ? [...entry.text.matchAll(this.#search)].slice(0, MAX_MARKS) : [];
    let offset = 0;
    const spans = entry.pieces.map(({ text, style }) => {
      const content = marked(text, offset, matches);
      offset += text.length;
      return styled(content, style);
    });
    return h("p", { class: entry.error && "stderr" },
      h("time", { title: `${time}` }, clock(time)),
      h("b", { class: `hue-${hue}`, title: entry.error ? `${title}, standard error` : title }, name),
      h("samp", {}, spans));
  }
}

function withLevel(found) {
  const level = found.length === 1 && !found[0].style.colour && LEVEL.exec(found[0].text);
  if (!level) return found;
  const [{ text, style }] = found;
  return [
    { text: text.slice(0, level.index), style },
    { text: level[0], style: { bold: true, colour: `var(--ansi-${level[1] || level[2] ? 1 : 3})` } },
    { text: text.slice(level.index + level[0].length), style },
  ];
}

/** Marks the matches in a piece that begins at `offset` of its line. A match can span several pieces. */
function marked(text, offset, matches) {
  const content = [];
  let from = 0;
  for (const match of matches) {
    const [start, end] = [Math.max(0, match.index - offset), Math.min(text.length, match.index + match[0].length - offset)];
    if (start >= end) continue;
    content.push(text.slice(from, start), h("mark", {}, text.slice(start, end)));
    from = end;
  }
  return [...content, text.slice(from)];
}

function styled(content, style) {
  const classes = Object.keys(style).filter((name) => style[name]);
  if (!classes.length) return content;
  const span = h("span", { class: classes.join(" ") }, content);
  if (style.colour) span.style.setProperty("--colour", style.colour);
  if (style.ground) span.style.setProperty("--behind", style.ground);
  return span;
}
