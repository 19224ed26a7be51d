// The samples of the plots. The member keeps an hour of them, and the page adds finer ones while it is visible.

/** The stages of a put, in their order. */
export const STAGES = ["queue", "log", "replicate", "apply", "answer"];

export const HOUR = 3600;
/** Seconds for which the page keeps its own samples. */
export const RECENT = 300;
/** Lines have a gap where samples are farther apart, in milliseconds. */
const GAP = 30_000;

const since = (samples, time) => samples.filter((sample) => sample.time > time);

export class Samples {
  /** From the member. */
  coarse = [];
  /** From two consecutive statuses. */
  fine = [];

  /** The time after which the member's samples are missing here. */
  get known() {
    return this.coarse.at(-1)?.time ?? 0;
  }

  /** Adds the `samples` of a status, and drops those that are too old or that the clock has gone back over. */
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
    // Fine samples at the end of an hour would look like noise.
    const isLong = seconds > RECENT && coarse.length > 0 && this.known - coarse[0].time > RECENT * 1000;
    const border = isLong ? this.known : (fine[0]?.time ?? Infinity) - 1;
    const all = [...coarse.filter(({ time }) => time <= border), ...since(fine, border)];
    return since(all, all.at(-1)?.time - seconds * 1000).flatMap((sample, at, shown) =>
      sample.time - shown[at - 1]?.time > GAP ? [{ time: shown[at - 1].time + 1, stages: {} }, sample] : [sample],
    );
  }
}
