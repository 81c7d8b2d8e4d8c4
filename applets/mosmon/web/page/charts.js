// The overview: cluster totals with their history. All charts share one cursor.

import { byId, bytes, clock, count, duration, element, number, percent, svgElement } from "./format.js";

const ratio = (part, whole) => (whole ? part / whole : null);

const CHARTS = [
  {
    title: "CPU demand",
    value: (point) => ratio(point.running, point.cpus),
    format: percent,
    caption: (point) => `of ${count(Math.round(point.cpus), "CPU")}`,
  },
  {
    title: "Memory",
    value: (point) => ratio(point.memory_used, point.memory_total),
    format: percent,
    caption: (point) => `of ${bytes(point.memory_total)}`,
  },
  { title: "Guests", value: (point) => point.guests, caption: () => "away from home" },
  {
    title: "Migrations",
    value: (point) => point.migrations_per_minute,
    caption: () => "per minute",
  },
  { title: "Queue", value: (point) => point.waiting, caption: () => "waiting to start" },
];

/** Times are in seconds since the epoch. `latest` is shown while there is no cursor. */
let series = { points: [], latest: null, start: 0, end: 1, step: 1 };
let cursor = null;

/** Splits the points at unknown values and missing intervals, which are drawn as gaps. */
function segments(value) {
  const result = [];
  let previous = -Infinity;
  for (const point of series.points.filter((it) => value(it) !== null)) {
    if (point.time - previous > 2 * series.step) result.push([]);
    result.at(-1).push(point);
    previous = point.time;
  }
  return result;
}

class Chart {
  constructor(definition) {
    this.definition = definition;
    const paths = ["grid", "area", "line", "cursor"].map((it) => svgElement("path", { class: it }));
    [this.grid, this.area, this.line, this.cursor] = paths;
    this.grid.setAttribute("d", "M0,0H100 M0,100H100");
    const svg = svgElement("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" });
    svg.ariaHidden = true;
    svg.append(...paths);
    svg.onpointermove = svg.onpointerdown = (event) => {
      const { left, width } = svg.getBoundingClientRect();
      moveCursor(series.start + ((event.clientX - left) / width) * (series.end - series.start));
    };
    this.value = element("p", "value", "–");
    this.caption = element("p", "muted");
    this.axis = element("p", "axis muted");
    const title = element("h3", "", definition.title);
    const card = element("div", "card chart", title, this.value, this.caption, svg, this.axis);
    card.tabIndex = 0;
    card.onpointerleave = card.onblur = () => moveCursor(null);
    card.onkeydown = (event) => {
      const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      const stride = Math.max(series.step, (series.end - series.start) / 60);
      if (direction) moveCursor((cursor ?? series.end) + direction * stride);
    };
    byId("charts").append(card);
  }

  draw() {
    const { value, caption, format = number } = this.definition;
    const { points, latest, start, end, step } = series;
    const peak = Math.max(latest ? value(latest) : 0, ...points.map(value));
    const x = (time) => ((100 * (time - start)) / (end - start)).toFixed(2);
    const y = (point) => (100 - (100 * value(point)) / Math.max(peak, 1)).toFixed(1);
    const line = (part) => `M${part.map((point) => `${x(point.time)},${y(point)}`).join(" ")}h0`;
    const area = (part) => `${line(part)}V100H${x(part[0].time)}Z`;
    const parts = segments(value);
    this.line.setAttribute("d", parts.map(line).join(""));
    this.area.setAttribute("d", parts.map(area).join(""));
    this.cursor.setAttribute("d", cursor ? `M${x(cursor)},0V100` : "");

    const point = cursor ? points.find((it) => Math.abs(it.time - cursor) <= step / 2) : latest;
    const isKnown = point && value(point) !== null;
    this.value.textContent = isKnown ? format(value(point)) : "–";
    this.caption.textContent = isKnown ? caption(point) : "no data";
    const labels = cursor
      ? [clock(cursor * 1000)]
      : [`${duration((end - start) * 1000)} ago`, parts.length ? `peak ${format(peak)}` : ""];
    this.axis.replaceChildren(...labels.map((text) => element("span", "", text)));
  }
}

const charts = CHARTS.map((definition) => new Chart(definition));

function moveCursor(time) {
  cursor = time && Math.min(Math.max(time, series.start), series.end);
  for (const chart of charts) chart.draw();
}

/** Shows the last `range` seconds, or as much of them as the monitor has recorded. */
export function showHistory({ columns, points, latest, step }, range) {
  const named = (values) => Object.fromEntries(columns.map((name, at) => [name, values[at]]));
  const all = points.map(([time, values]) => ({ time, ...named(values) }));
  const end = all.at(-1)?.time ?? 0;
  const visible = all.filter((point) => point.time >= end - range);
  const start = Math.min(visible[0]?.time ?? end, end - 60);
  series = { points: visible, latest: latest && named(latest), start, end, step };
  moveCursor(cursor);
}
