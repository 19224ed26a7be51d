// Reads Prometheus' text format, and computes quantiles between two readings of a histogram.

const LABEL = /(\w+)="((?:[^"\\]|\\.)*)"/g;

function labels(text) {
  const found = {};
  for (const [, name, value] of text.matchAll(LABEL)) {
    found[name] = value.replace(/\\(.)/g, (_, character) => (character === "n" ? "\n" : character));
  }
  return found;
}

export class Metrics {
  constructor(text) {
    this.series = new Map();
    for (const line of text.split("\n")) {
      const [, name, labelled, value] = /^(\w+)(?:\{(.*)\})? (\S+)$/.exec(line) ?? [];
      if (!name) continue;
      if (!this.series.has(name)) this.series.set(name, []);
      this.series.get(name).push({ labels: labelled ? labels(labelled) : {}, value: Number(value) });
    }
  }

  all(name) {
    return this.series.get(name) ?? [];
  }

  /** The sum of the series whose labels `has` accepts. `null` if the metric does not exist. */
  sum(name, has = () => true) {
    const series = this.series.get(name);
    return series ? series.filter((one) => has(one.labels)).reduce((sum, one) => sum + one.value, 0) : null;
  }

  /** The buckets of a histogram as `[bound, count up to it]`, in ascending order. */
  buckets(name, has = () => true) {
    const sums = new Map();
    for (const { labels, value } of this.all(`${name}_bucket`)) {
      if (!has(labels)) continue;
      const bound = labels.le === "+Inf" ? Infinity : Number(labels.le);
      sums.set(bound, (sums.get(bound) ?? 0) + value);
    }
    return [...sums].sort(([a], [b]) => a - b);
  }
}

/** The `wanted` quantiles of the observations between two readings of a histogram. `null` if there were no observations. */
export function quantiles(before, after, wanted) {
  const earlier = new Map(before);
  const counts = after.map(([bound, count]) => [bound, count - (earlier.get(bound) ?? 0)]);
  const total = counts.at(-1)?.[1] ?? 0;
  if (total <= 0) return null;
  return wanted.map((quantile) => {
    const rank = quantile * total;
    const at = counts.findIndex(([, count]) => count >= rank);
    const [bound, count] = counts[at];
    const [lower, below] = at > 0 ? counts[at - 1] : [0, 0];
    // The `+Inf` bucket cannot be interpolated, so return the highest finite bound.
    if (bound === Infinity) return lower;
    return lower + (bound - lower) * ((rank - below) / (count - below || 1));
  });
}
