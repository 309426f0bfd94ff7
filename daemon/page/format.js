// Figures as people read them.

export const NONE = "–";

/** @param {number | null | undefined} value */
export function count(value) {
  return value === null || value === undefined
    ? NONE
    : Math.round(value).toLocaleString("en").replaceAll(",", "\u202f");
}

/** @param {number} value */
export const rate = (value) => (value >= 100 ? count(value) : String(Number(value.toFixed(value < 1 ? 2 : 1))));

/** @param {number | null | undefined} value */
export const percent = (value) => (value === null || value === undefined ? NONE : `${Math.round(value)}\u00a0%`);

/**
 * @param {number} number
 * @param {string} thing
 */
export const plural = (number, thing) => `${count(number)} ${thing}${number === 1 ? "" : "s"}`;

/** @type {[string, number][]} */
const TIMES = [
  ["d", 86_400],
  ["h", 3_600],
  ["min", 60],
  ["s", 1],
];

/**
 * In at most two units, rounded down.
 * @param {number | null | undefined} ms
 */
export function duration(ms) {
  if (ms === null || ms === undefined) return NONE;
  const seconds = Math.floor(ms / 1_000);
  const at = TIMES.findIndex(([, length]) => seconds >= length);
  const [unit, length] = TIMES[at] ?? ["s", 1];
  const [smaller, part] = TIMES[at + 1] ?? ["", Number.POSITIVE_INFINITY];
  const [whole, rest] = [Math.floor(seconds / length), Math.floor((seconds % length) / part)];
  if (whole === 0) return ms > 0 ? "<1\u00a0s" : "0\u00a0s";
  return `${whole}\u00a0${unit}${whole < 10 && rest > 0 ? `\u00a0${rest}\u00a0${smaller}` : ""}`;
}

/** @param {number | null | undefined} value */
export function bytes(value) {
  if (value === null || value === undefined) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${rate(value / 1_024 ** power)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/**
 * An instant in the reader's own zone.
 * @param {string | number} instant
 */
export const clock = (instant) => new Date(instant).toLocaleString("sv");
