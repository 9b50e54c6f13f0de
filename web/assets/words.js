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

/** Formats a size: "2 GiB". */
export const size = (bytes) =>
  bytes >= 2 ** 30 ? `${+(bytes / 2 ** 30).toFixed(1)} GiB` : `${Math.round(bytes / 2 ** 20)} MiB`;

/** Formats a list: "a, b and c". */
export function list(words, most = 4) {
  const shown = words.length > most + 1 ? [...words.slice(0, most), `${words.length - most} more`] : words;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}

/** Compares names so that worker-2 comes before worker-10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;
