// These functions turn numbers into text. A missing number becomes a dash, never 0.

const MISSING = "–";
const isNumber = Number.isFinite;
const listOf = (value) => (Array.isArray(value) ? value : []);
const clamp = (value, low, high) => Math.max(low, Math.min(high, value));
const sum = (values) => values.reduce((all, value) => all + value, 0);
const largest = (values) => values.reduce((most, value) => Math.max(most, value), -Infinity);
const smallest = (values) => values.reduce((least, value) => Math.min(least, value), Infinity);
const median = (values) => [...values].sort((a, b) => a - b)[values.length >> 1];
const orMissing = (format) => (value, ...more) => (isNumber(value) ? format(value, ...more) : MISSING);
const twoDigits = (value) => String(value).padStart(2, "0");

const WHOLE_NUMBERS = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT_NUMBERS = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const countText = orMissing((value) => WHOLE_NUMBERS.format(value));
const plural = (count, noun) => `${countText(count)} ${noun}${count === 1 ? "" : "s"}`;
const percentText = orMissing((share, digits = 0) => (!digits && share > 0 && share < 0.005 ? "<1%" : `${(100 * share).toFixed(digits)}%`));

const numberText = orMissing((value, digits = 4) => {
  const size = Math.abs(value);
  if (size >= 1e12 || (size > 0 && size < 1e-3)) return value.toExponential(digits - 2).replace(/\.?0+e/, "e");
  if (size >= 1e6) return SHORT_NUMBERS.format(value);
  return size >= 10 ** (digits - 1) || Number.isInteger(value) ? countText(value) : value.toPrecision(digits);
});

// Returns the label of a tick on an axis that ends at `end`.
const tickText = orMissing((value, end = value) => {
  const size = Math.abs(value);
  if (size >= 1e12 || (size > 0 && size < 1e-3)) return numberText(value);
  return Math.abs(end) >= 1e4 ? SHORT_NUMBERS.format(value) : String(Number(value.toPrecision(6)));
});

const bytesText = orMissing((bytes) => {
  const power = clamp(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 0, 5);
  return `${numberText(bytes / 1000 ** power, 3)} ${["B", "kB", "MB", "GB", "TB", "PB"][power]}`;
});

// Returns "40 ms", "3.2 s", "5 min 3 s" or "2 d 4 h".
const durationText = orMissing((seconds) => {
  if (seconds > 0 && seconds < 0.9995) return `${Number((1000 * seconds).toPrecision(seconds < 0.1 ? 2 : 3))} ms`;
  if (seconds < 59.5) return `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
  const all = Math.round(seconds);
  const parts = [[Math.floor(all / 86400), "d"], [Math.floor(all / 3600) % 24, "h"], [Math.floor(all / 60) % 60, "min"], [all % 60, "s"]];
  const first = parts.findIndex(([count]) => count > 0);
  return parts.slice(first, first + 2).filter(([count]) => count > 0).flat().join(" ");
});

// Returns a moment of the run as a stopwatch shows it: "0:07.5" or "2d 3:04:05". `step` is the precision in seconds.
const clockText = orMissing((seconds, step = 1) => {
  const digits = clamp(Math.ceil(-Math.log10(step) - 1e-9), 0, 4);
  const [whole, fraction] = Math.max(seconds, 0).toFixed(digits).split(".");
  const [days, hours, minutes] = [Math.floor(whole / 86400), Math.floor(whole / 3600) % 24, Math.floor(whole / 60) % 60];
  const start = whole >= 3600 ? `${days ? `${days}d ` : ""}${hours}:${twoDigits(minutes)}` : minutes;
  return `${start}:${twoDigits(whole % 60)}${fraction ? `.${fraction}` : ""}`;
});

const TIME_STEPS = [
  0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30,
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60),
  ...[1, 2, 3, 6, 12, 24, 48, 72, 168, 720, 8760].map((hours) => hours * 3600),
];

// Returns the label of a tick on a time axis that ends at `end`.
function timeTickText(seconds, step, end) {
  if (end < 120) return `${Number(seconds.toFixed(4))} s`;
  return step >= 300 ? (seconds ? durationText(seconds) : "0") : clockText(seconds, step);
}

const machineNames = new Set();

// Returns a sentence with a full stop, and with a capital letter unless it begins with a machine's name. Words in `backticks` become code.
function sentence(text) {
  if (typeof text !== "string" || !text) return null;
  const capitalize = (word) => (machineNames.has(word) ? word : word[0].toUpperCase() + word.slice(1));
  const whole = text.replace(/^[a-z]+(?= )/, capitalize) + (/[.!?]$/.test(text) ? "" : ".");
  return whole.split("`").map((part, i) => (i % 2 ? el("code", part) : part));
}
