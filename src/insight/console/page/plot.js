// Lines over time as SVG. The colours come from the style sheet.

import { h, say, svg } from "./dom.js";

const WIDTH = 300;
const HEIGHT = 100;

/** Seconds that plots show: as many as there are samples for, but at least a minute. */
export function shownSpan(samples) {
  const known = samples.length ? (samples.at(-1).time - samples[0].time) / 1000 : 0;
  return Math.max(60, known);
}

/** Rounds `value` up to 1, 2 or 5 times a power of ten. */
function round(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((step) => step * power >= value * 0.999) * power;
}

const path = (name) => svg("path", { class: name, "vector-effect": "non-scaling-stroke" });
const points = (run) => run.map((point) => point.join(" ")).join("L");

/** Seconds between the labels of a time axis. Each step divides an hour, so that labels are round times. */
const TIME_STEPS = [10, 15, 30, 60, 120, 300, 600, 900, 1200, 1800, 3600];
/** Pixels that a label of a time axis needs. */
const TIME_LABEL_WIDTH = 72;

/** Times of day, for the plots above it. It must be as wide as they are. */
export class TimeAxis {
  element = h("div", { class: "times", "aria-hidden": "true" });

  draw(samples) {
    const [seconds, width] = [shownSpan(samples), this.element.clientWidth];
    if (!samples.length || !width) return this.element.replaceChildren();
    const step = TIME_STEPS.find((step) => (step / seconds) * width >= TIME_LABEL_WIDTH) ?? TIME_STEPS.at(-1);
    const form = { hourCycle: "h23", timeStyle: step < 60 ? "medium" : "short" };
    const begin = samples.at(-1).time / 1000 - seconds;
    const marks = [];
    for (let time = Math.ceil(begin / step) * step; time <= begin + seconds; time += step) {
      const label = h("span", {}, new Date(time * 1000).toLocaleTimeString([], form));
      const percent = ((time - begin) / seconds) * 100;
      // A label moves from the right of its tick to the left, so that it never reaches beyond the plot.
      label.style.transform = `translateX(-${percent}%)`;
      const mark = h("div", {}, label);
      mark.style.left = `${percent}%`;
      marks.push(mark);
    }
    this.element.replaceChildren(...marks);
  }
}

export class Plot {
  /**
   * - `lines` are `{ name, value, isFilled }`: a class of the style sheet, and a function that reads a sample.
   * - `log` has the ends of a logarithmic axis and marks between them. Without it, the axis begins at 0.
   * - `label` writes a value of the axis.
   * - `onpoint` gets the sample under the pointer, or `null`.
   * - `title` is for screen readers.
   */
  constructor({ lines, log, label, onpoint, title }) {
    Object.assign(this, { log, label, samples: [], top: 0 });
    this.lines = lines.map((line) => ({
      ...line,
      stroke: path(`line ${line.name}`),
      fill: line.isFilled && path(`fill ${line.name}`),
    }));
    this.grid = path("grid");
    this.marker = path("marker");
    const [fills, strokes] = [this.lines.map(({ fill }) => fill), this.lines.map(({ stroke }) => stroke)];
    const view = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" };
    this.picture = svg("svg", view, this.grid, ...fills.filter(Boolean), ...strokes, this.marker);
    this.axis = h("div", { class: "axis", "aria-hidden": "true" });
    this.element = h("div", { class: "plot", role: "img", "aria-label": title }, this.picture, this.axis);
    this.picture.addEventListener(
      "pointermove",
      (event) => this.samples.length && onpoint(this.sampleAt(event.clientX)),
    );
    this.picture.addEventListener("pointerleave", () => onpoint(null));
  }

  get milliseconds() {
    return shownSpan(this.samples) * 1000;
  }

  /** The sample nearest to a place on the screen. */
  sampleAt(x) {
    const { left, width } = this.picture.getBoundingClientRect();
    const time = this.samples.at(-1).time - (1 - (x - left) / width) * this.milliseconds;
    const distance = (sample) => Math.abs(sample.time - time);
    return this.samples.reduce((best, sample) => (distance(sample) < distance(best) ? sample : best));
  }

  x(time) {
    return WIDTH * (1 - (this.samples.at(-1).time - time) / this.milliseconds);
  }

  y(value) {
    const part = this.log ? Math.log(value / this.log[0]) / Math.log(this.log.at(-1) / this.log[0]) : value / this.top;
    return HEIGHT - Math.min(1, Math.max(0, part)) * (HEIGHT - 2) - 1;
  }

  scale() {
    const values = this.samples.flatMap((sample) => this.lines.map(({ value }) => value(sample) ?? 0));
    const highest = Math.max(1, ...values);
    // The top of the y axis falls only when much of the plot would be empty, so that the axis does not flicker.
    if (highest > this.top || highest < this.top / 5) this.top = round(highest * 1.1);
  }

  drawAxis() {
    const shown = this.log ? this.log.slice(1, -1) : [this.top / 2, this.top];
    this.grid.setAttribute("d", shown.map((value) => `M0 ${this.y(value).toFixed(1)}H${WIDTH}`).join(""));
    shown.forEach((value, index) => {
      const mark = this.axis.children[index] ?? this.axis.appendChild(h("span"));
      say(mark, this.label(value));
      mark.style.top = `${this.y(value)}%`;
    });
  }

  /** The points of a line, split into unbroken pieces at the samples for which `value` returns nothing. */
  runs(value) {
    const runs = [];
    let run = null;
    for (const sample of this.samples) {
      const now = value(sample);
      if (now == null) {
        run = null;
        continue;
      }
      if (!run) runs.push((run = []));
      run.push([this.x(sample.time).toFixed(1), this.y(now).toFixed(1)]);
    }
    return runs;
  }

  draw(samples) {
    this.samples = samples;
    if (!samples.length) return;
    if (!this.log) this.scale();
    this.drawAxis();
    for (const { value, stroke, fill } of this.lines) {
      const runs = this.runs(value);
      stroke.setAttribute("d", runs.map((run) => `M${points(run)}${run.length === 1 ? "h.5" : ""}`).join(""));
      const area = (run) => `M${run[0][0]} ${HEIGHT}L${points(run)}L${run.at(-1)[0]} ${HEIGHT}Z`;
      if (fill) fill.setAttribute("d", runs.map(area).join(""));
    }
  }

  /** Draws a vertical marker at the time of `sample`. `null` removes the marker. */
  mark(sample) {
    this.marker.setAttribute("d", sample ? `M${this.x(sample.time).toFixed(1)} 0V${HEIGHT}` : "");
  }
}
