// Numbers and times as text.

export const now = () => Date.now() / 1000;

/** Formats a count: "1 task", "2 tasks". */
export const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** Formats a duration: "5 s", "3 min", "2 h", "4 days". */
export function span(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 90) return `${whole} s`;
  if (whole < 90 * 60) return `${Math.round(whole / 60)} min`;
  if (whole < 36 * 3600) return `${Math.round(whole / 3600)} h`;
  return count(Math.round(whole / 86400), "day");
}

export const ago = (time) => (now() - time < 5 ? "now" : `${span(now() - time)} ago`);

/** Formats the time of a date in the zone of the browser: "14:05:09". */
export const clock = (date) => date.toTimeString().slice(0, 8);

/** Formats a size: "2 GiB". */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const number = bytes / 1024 ** power;
  return `${+number.toFixed(power && number < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Formats a number of processor cores: "0.25 cores". */
export const cores = (number) => count(+number.toFixed(number < 0.1 ? 3 : 2), "core");

/** Formats a list: "a, b and c". */
export function list(words, most = 4) {
  const shown = words.length > most + 1 ? [...words.slice(0, most), `${words.length - most} more`] : words;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}

/** Compares names so that worker-2 comes before worker-10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;
