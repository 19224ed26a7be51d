// Writes numbers and times for people.

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

export const number = (value) => whole.format(value);

/** Formats a rate: with one decimal if it is below 10, and as a whole number otherwise. */
export function rate(value) {
  if (value == null) return "–";
  return value > 0 && value < 9.95 ? value.toFixed(1) : number(value);
}

const three = (value) => (value >= 99.5 ? value.toFixed(0) : value >= 9.95 ? value.toFixed(1) : value.toFixed(2));

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${unit === 0 ? value : three(value)} ${units[unit]}`;
}

/** Formats a latency in µs, ms or s. */
export function duration(seconds) {
  if (seconds == null) return "–";
  if (seconds < 0.9995e-3) return `${(seconds * 1e6).toFixed(0)} µs`;
  if (seconds < 0.9995) return `${three(seconds * 1e3)} ms`;
  return `${three(seconds)} s`;
}

/** Formats a time span in its largest whole unit, such as "3 hours". */
export function span(seconds) {
  for (const [length, unit] of [
    [86400, "day"],
    [3600, "hour"],
    [60, "minute"],
  ]) {
    const count = Math.floor(seconds / length);
    if (count >= 1) return `${count} ${unit}${count === 1 ? "" : "s"}`;
  }
  return plural(Math.max(0, Math.floor(seconds)), "second");
}

/** Formats `time` (Unix time in seconds) relative to `now` (Unix time in ms), such as "3 hours ago" or "in 2 days". */
export function ago(time, now) {
  const seconds = now / 1000 - time;
  // A time up to 5 seconds in the future counts as now, since the clocks of machines differ a little.
  return seconds < -5 ? `in ${span(-seconds)}` : `${span(seconds)} ago`;
}

/** Formats a TTL in its two largest units, such as "1 h 30 min". */
export function period(seconds) {
  const parts = [
    [Math.floor(seconds / 86400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "min"],
    [seconds % 60, "s"],
  ];
  const first = parts.findIndex(([count]) => count > 0);
  const shown = parts.slice(first, first + 2).filter(([count]) => count > 0);
  return shown.map(([count, unit]) => `${number(count)} ${unit}`).join(" ") || "0 s";
}

export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
