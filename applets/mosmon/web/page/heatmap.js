// The node map: one cell per node, grouped by cluster. Cells shrink as the cluster grows.

import {
  byId, bytes, count, duration, element, number, percent, resize, setText, sum,
} from "./format.js";

const LEVELS = 5;
const HINT = "Select a node to see its details and to filter the tables.";

/** Without `top`, the scale ends at the largest value. Values over `limit` are highlighted. */
const METRICS = {
  cpu: { format: percent, top: 1, limit: 1.25 },
  memory: { format: percent, top: 1, limit: 0.9 },
  load: { format: (value) => value.toFixed(2) },
  guests: { format: number },
  speed: { format: number },
};

const map = byId("map");
const nodeOf = new WeakMap();
/** The cell under the pointer or with the focus, and the selected node. */
let pointed = null;
let selected = null;

const hasFailed = (node) => node.state === "down" || node.state === "unreachable";

function describe(node) {
  const parts = [node.host, `Node ${node.id}`, node.address, node.state, node.error];
  if (node.resources) {
    parts.push(
      `load ${node.load.toFixed(2)}`,
      `${percent(node.cpu)} of ${count(node.cpus, "CPU")}`,
      `speed ${node.speed}`,
      `${bytes(node.memory_used)} of ${bytes(node.memory_total)}`,
      count(node.guests, "guest"),
      `encryption ${node.encryption}`,
      node.stale && `stale for ${duration(node.age_ms)}`,
    );
  }
  return parts.filter(Boolean).join(" · ");
}

function showDetail() {
  const node = nodeOf.get(pointed) ?? selected;
  setText(byId("detail"), node ? describe(node) : HINT);
}

function cellText(node, size) {
  if (size === "small") return "";
  if (size === "medium") return node.id.split(".").at(-1);
  const title = `${node.title}${node.state === "up" ? "" : ` · ${node.state}`}`;
  if (!node.resources) return `${title}\n${node.address}\nno load report`;
  const usage = `CPU ${percent(node.cpu)} · mem ${percent(node.memory)}`;
  return `${title}\n${usage}\n${count(node.guests, "guest")}`;
}

function cellClass(node, value, { top, limit }) {
  if (hasFailed(node)) return "cell failed";
  if (!node.resources) return "cell unknown";
  const level = Math.min(Math.floor((value / top) * LEVELS), LEVELS - 1);
  const heat = value > limit ? "overloaded" : `level-${level}`;
  return `cell ${heat} ${node.state}${node.stale ? " stale" : ""}`;
}

function showLegend({ top, limit, format }) {
  const swatch = (style) => element("span", `cell ${style}`);
  const levels = Array.from({ length: LEVELS }, (_, level) => swatch(`level-${level}`));
  const items = [
    ["0", ...levels, format(top)],
    limit && [swatch("overloaded"), `over ${format(limit)}`],
    [swatch("unknown blocked"), "blocked"],
    [swatch("unknown stale"), "stale"],
    [swatch("failed"), "down"],
  ];
  byId("legend").replaceChildren(...items.filter(Boolean).map((it) => element("li", "", ...it)));
}

function summary(nodes) {
  const up = nodes.filter((node) => !hasFailed(node));
  return [
    nodes[0].partner ?? "This cluster",
    `${number(up.length)} of ${count(nodes.length, "node")} up`,
    count(sum(up, (node) => node.cpus), "CPU"),
    bytes(sum(up, (node) => node.memory_total)),
  ].join(" · ");
}

export function showMap(nodes, metric, selection) {
  const top = nodes.reduce((most, node) => Math.max(most, node[metric] ?? 0), 1);
  const scale = { top, ...METRICS[metric] };
  const size = nodes.length <= 16 ? "large" : nodes.length <= 200 ? "medium" : "small";
  const clusters = [...Map.groupBy(nodes, (node) => node.partner).values()];
  const newGroup = () => element("div", "", element("h3"), element("div", "cells"));
  const newCell = () => Object.assign(element("button"), { tabIndex: -1 });
  map.className = size;
  selected = nodes.find((node) => node.primary === selection);
  resize(map, clusters.length, newGroup).forEach((group, index) => {
    const members = clusters[index];
    setText(group.firstChild, summary(members));
    resize(group.lastChild, members.length, newCell).forEach((cell, at) => {
      const node = members[at];
      nodeOf.set(cell, node);
      cell.className = cellClass(node, node[metric], scale);
      cell.ariaLabel = `${node.title}, ${node.state}`;
      cell.ariaPressed = node === selected;
      setText(cell, cellText(node, size));
    });
  });
  if (!tabStop() && nodes.length) map.querySelector("button").tabIndex = 0;
  showLegend(scale);
  showDetail();
}

/** Dims the nodes that are not in the set `addresses`, or none if it is null. */
export function highlight(addresses) {
  for (const cell of map.querySelectorAll("button")) {
    cell.toggleAttribute("data-dimmed", addresses?.has(nodeOf.get(cell).primary) === false);
  }
}

/** The map is a single tab stop; the arrow keys move within it. */
export const tabStop = () => map.querySelector("[tabindex='0']");

export function onSelect(callback) {
  map.onclick = ({ target }) => {
    target.focus();
    if (nodeOf.has(target)) callback(nodeOf.get(target).primary);
  };
}

map.onkeydown = (event) => {
  const row = getComputedStyle(event.target.parentNode).gridTemplateColumns.split(" ").length;
  const steps = {
    ArrowLeft: -1, ArrowRight: 1, ArrowUp: -row, ArrowDown: row, Home: -Infinity, End: Infinity,
  };
  if (!steps[event.key] || event.altKey) return;
  event.preventDefault();
  const cells = [...map.querySelectorAll("button")];
  const index = cells.indexOf(event.target) + steps[event.key];
  cells[Math.min(Math.max(index, 0), cells.length - 1)].focus();
};

map.addEventListener("focusin", ({ target }) => {
  tabStop().tabIndex = -1;
  target.tabIndex = 0;
});

for (const type of ["focusin", "focusout", "pointerover", "pointerout"]) {
  map.addEventListener(type, ({ target }) => {
    pointed = type.endsWith("out") ? null : target;
    showDetail();
  });
}
