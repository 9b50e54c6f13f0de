// Reads the escape sequences in a line of a log. Colours and emphasis are kept. Other sequences, such as links and
// movements of the cursor, are removed.

/** The rest of a line with more pieces has no colours. */
const MAX_PIECES = 100;

/** A control sequence with its parameters and its last letter, a command with a text, or another escape sequence. */
const SEQUENCE = /\x1b(?:\[([0-?]*)[ -/]*([@-~]?)|[\]PX^_][^\x07\x1b]*\x07?|[ -/]*[0-~]?)/g;

/** Control characters, and the characters that reverse the direction of text. */
const UNSEEN = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

const EMPHASIS = {
  1: { bold: true }, 2: { faint: true }, 3: { italic: true }, 4: { underline: true },
  22: { bold: false, faint: false }, 23: { italic: false }, 24: { underline: false },
  39: { colour: null }, 49: { ground: null },
};

/** Splits a line into pieces `{ text, style }`. The colours of a style are CSS colours that contain no text of the line. */
export function pieces(line) {
  const found = [];
  let style = {};
  let from = 0;
  const add = (raw) => {
    // A progress bar returns to the start of its line. Only its last state is shown.
    const start = raw.lastIndexOf("\r") + 1;
    if (start) found.length = 0;
    const text = raw.slice(start).replace(UNSEEN, "");
    if (found.length > MAX_PIECES) found.at(-1).text += text;
    else if (text) found.push({ text, style: found.length < MAX_PIECES ? style : {} });
  };
  // A return that only sequences follow hides nothing.
  line = line.replace(/\r(?=(?:\x1b\[[0-?]*[@-~])*$)/, "");
  for (const match of line.matchAll(SEQUENCE)) {
    add(line.slice(from, match.index));
    from = match.index + match[0].length;
    if (match[2] === "m") style = restyle(style, match[1]);
  }
  add(line.slice(from));
  return found;
}

function restyle(before, parameters) {
  let style = { ...before };
  const codes = parameters.split(";");
  while (codes.length) {
    const [code, ...parts] = codes.shift().split(":").map(Number);
    if (code === 0) style = {};
    else if (code === 38 || code === 48) style[code === 38 ? "colour" : "ground"] = extended(parts, codes);
    else if (code >= 30 && code <= 37 || code >= 90 && code <= 97) style.colour = indexed(code % 10);
    else if (code >= 40 && code <= 47 || code >= 100 && code <= 107) style.ground = indexed(code % 10);
    else Object.assign(style, EMPHASIS[code]);
  }
  return style;
}

/** Reads `5;index` or `2;red;green;blue`. The numbers are in `parts` if colons separate them, or else next in `codes`. */
function extended(parts, codes) {
  const [kind, ...values] = parts.length ? parts : codes.splice(0, codes[0] === "5" ? 2 : 4).map(Number);
  if (!values.every((value) => value <= 255)) return null;
  if (kind === 5 && values.length) return indexed(values[0]);
  return kind === 2 && values.length >= 3 ? `rgb(${values.slice(-3).join(" ")})` : null;
}

/** Returns one of the 256 colours of a terminal. */
function indexed(index) {
  if (index < 16) return `var(--ansi-${index % 8})`;
  if (index >= 232) return `var(--ansi-${index < 248 ? 0 : 7})`;
  const level = (step) => (Math.floor((index - 16) / step) % 6) * 51;
  return `rgb(${level(36)} ${level(6)} ${level(1)})`;
}
