'use strict';
// Shows a plot's values under the pointer, and the table of all values. The rest of the report works without this script.

const runs = JSON.parse(document.getElementById('runs').textContent);

// Formats numbers as `unit.rs` does.
const digits = (value) =>
  value === 0 ? '0' : value < 9.995 ? value.toFixed(2) : value < 99.95 ? value.toFixed(1) : Math.round(value).toLocaleString('en');
const scaled = (units) => (value) => {
  const [size, name] = [...units].reverse().find(([size]) => value >= size * 0.9995) || units[0];
  return `${digits(value / size)} ${name}`;
};
const show = {
  rate: digits,
  count: (value) => value.toLocaleString('en'),
  cpu: digits,
  time: scaled([[1, 'ns'], [1e3, 'µs'], [1e6, 'ms'], [1e9, 's']]),
  bytes: scaled([[1, 'B'], [1e3, 'kB'], [1e6, 'MB'], [1e9, 'GB']]),
};
const shown = (unit, value) => (value === null || value === undefined ? '–' : show[unit](value));
const clock = (seconds) => {
  const two = (number) => String(Math.floor(number)).padStart(2, '0');
  return seconds < 60 ? `${Math.floor(seconds)} s` : `${two(seconds / 3600)}:${two((seconds / 60) % 60)}:${two(seconds % 60)}`;
};

const element = (name, className, text) => {
  const made = document.createElement(name);
  if (className) made.className = className;
  if (text !== undefined) made.textContent = text;
  return made;
};

const percentile = (nines) => {
  const percent = 100 - 100 * 10 ** -nines;
  return `${percent.toFixed(Math.max(0, Math.ceil(nines) - 1))} %`;
};

for (const plot of document.querySelectorAll('.plot')) {
  const { unit, across, series } = JSON.parse(plot.dataset.plot);
  const lines = series.map(([run, shade, name, path]) => ({
    run, shade, name, values: path.split('.').reduce((value, key) => value[key], runs[run]),
  }));
  const line = element('div', 'at');
  const tip = element('div', 'tip');
  const steps = Math.max(...lines.map(({ values }) => values.length));
  let place = 0;

  const rowsAt = () => {
    const rows = [];
    for (const { run, shade, name, values } of lines) {
      const { interval, seconds, errors } = runs[run].timeline;
      let at = Math.round(place * (steps - 1));
      if (across.seconds) {
        if (place * across.seconds > seconds) continue;
        at = Math.min(Math.floor((place * across.seconds) / interval), values.length - 1);
      }
      rows.push([`run${run} shade${shade}`, name || '', shown(unit, values[Math.min(at, values.length - 1)])]);
      if (unit === 'rate' && errors[at] > 0) rows.push(['', 'errors', shown('count', errors[at])]);
    }
    return rows;
  };
  const draw = () => {
    tip.replaceChildren(element('p', '', across.seconds ? clock(place * across.seconds) : percentile(place * across.nines)));
    for (const [colour, name, value] of rowsAt()) {
      const row = element('p');
      row.append(element('span', colour, name), element('span', '', value));
      tip.append(row);
    }
    line.style.left = `${place * 100}%`;
    tip.style.left = place < 0.5 ? `calc(${place * 100}% + .6rem)` : 'auto';
    tip.style.right = place < 0.5 ? 'auto' : `calc(${100 - place * 100}% + .6rem)`;
    plot.append(line, tip);
  };
  const hide = () => { line.remove(); tip.remove(); };

  plot.addEventListener('pointermove', (event) => {
    const { left, width } = plot.getBoundingClientRect();
    place = Math.min(1, Math.max(0, (event.clientX - left) / width));
    draw();
  });
  plot.addEventListener('pointerleave', hide);
  plot.addEventListener('blur', hide);
  plot.addEventListener('keydown', (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    place = Math.min(1, Math.max(0, place + step / Math.max(1, steps - 1)));
    draw();
  });
}

const table = ({ name, timeline, members }) => {
  const columns = [
    ['requests/s', 'rate', timeline.rate], ['errors', 'count', timeline.errors],
    ['p50', 'time', timeline.p50], ['p99', 'time', timeline.p99], ['slowest', 'time', timeline.slowest],
  ];
  for (const { endpoint, cpu, memory_bytes } of members) {
    columns.push([`CPU of ${endpoint}`, 'cpu', cpu], [`memory of ${endpoint}`, 'bytes', memory_bytes]);
  }
  const made = element('table');
  made.append(element('caption', '', name));
  const head = made.createTHead().insertRow();
  for (const title of ['from', ...columns.map(([title]) => title)]) {
    const cell = element('th', '', title);
    cell.scope = 'col';
    head.append(cell);
  }
  const body = made.createTBody();
  timeline.rate.forEach((_, nth) => {
    const row = body.insertRow();
    const time = element('th', '', clock(nth * timeline.interval));
    time.scope = 'row';
    row.append(time);
    for (const [, unit, values] of columns) row.insertCell().textContent = shown(unit, values[nth]);
  });
  return made;
};
const details = document.getElementById('values');
details.addEventListener('toggle', () => {
  if (details.open && details.childElementCount === 1) details.append(...runs.map(table));
});
