// The samples of the plots. The member keeps an hour of them, and the page adds finer ones while it is visible.

/** The stages of a put, in their order. */
export const STAGES = ["queue", "log", "replicate", "apply", "answer"];

export const HOUR = 3600;
/** Seconds for which the page keeps its own samples. */
export const RECENT = 300;
/** The longest time between two samples that a plot connects with a line, in milliseconds. */
const GAP = 30_000;

const since = (samples, time) => samples.filter((sample) => sample.time > time);

export class Samples {
  /** The samples that the member has recorded, for up to an hour. */
  coarse = [];
  /** The samples that the page has computed, each from two consecutive responses of `/console/status`. */
  fine = [];

  /** The Unix time in milliseconds of the newest sample received from the member. 0 if there is none. */
  get known() {
    return this.coarse.at(-1)?.time ?? 0;
  }

  /** Adds the `samples` of a status. Drops samples that are too old, or in the future because the clock was set back. */
  update({ samples, time: now }) {
    const seconds = (both) => both?.map((microseconds) => microseconds / 1e6);
    const read = ([time, calls, writes, stages]) => ({
      time,
      calls,
      writes,
      stages: Object.fromEntries(STAGES.map((stage, index) => [stage, seconds(stages[index])])),
    });
    const kept = (all, age) => since(all, now - age * 1000).filter(({ time }) => time <= now + GAP);
    this.coarse = kept([...this.coarse, ...since(samples.map(read), this.known)], HOUR);
    this.fine = kept(this.fine, RECENT);
  }

  /** The samples of the last `seconds`, the oldest first. */
  last(seconds) {
    const { coarse, fine } = this;
    // A long plot prefers the member's coarse samples: the page's finer ones would look like noise at its right end.
    const isLong = seconds > RECENT && coarse.length > 0 && this.known - coarse[0].time > RECENT * 1000;
    const border = isLong ? this.known : (fine[0]?.time ?? Infinity) - 1;
    const all = [...coarse.filter(({ time }) => time <= border), ...since(fine, border)];
    return since(all, all.at(-1)?.time - seconds * 1000).flatMap((sample, at, shown) =>
      sample.time - shown[at - 1]?.time > GAP ? [{ time: shown[at - 1].time + 1, stages: {} }, sample] : [sample],
    );
  }
}
