// Polls the server, holds the page's state, and connects the controls.

import { showHistory } from "./charts.js";
import { showFindings } from "./findings.js";
import { byId, clock, number, setText } from "./format.js";
import { highlight, onSelect, showMap, tabStop } from "./heatmap.js";
import { showTimelines } from "./timeline.js";
import { VIEWS } from "./views.js";

const POLL_MS = 2000;
const TIMEOUT_MS = 10_000;
/** Gossip takes longer in a larger cluster. This is about ten times the mean age of a report. */
const staleAfterMs = (nodes) => Math.max(10_000, 120 * nodes);

/** The latest version of each document under api/. */
const documents = new Map();
const loading = new Set();
const failed = new Set();
/** The address of the node that is selected in the map. */
let selection = null;
let isPaused = false;

const tab = () => (VIEWS.has(location.hash.slice(1)) ? location.hash.slice(1) : "nodes");
const range = () => Number(byId("range").value);
const historyPath = () => (range() > 600 ? "history/day" : "history/recent");
const tablePath = () => VIEWS.get(tab()).document ?? "cluster";
const neededPaths = () => ["cluster", "jobs", historyPath(), tablePath()];

function prepareCluster(cluster) {
  for (const node of cluster.nodes) {
    Object.assign(node, node.resources);
    node.id = String(node.number ?? node.address);
    if (node.host === "localhost") node.host = null;
    node.name = node.host ?? node.id;
    node.title = node.host ?? `Node ${node.id}`;
    node.stale = node.age_ms > staleAfterMs(cluster.nodes.length);
    node.cpu = node.resources && node.running / (node.cpus || 1);
    node.memory = node.resources && node.memory_used / (node.memory_total || 1);
  }
  const names = new Map(cluster.nodes.flatMap((it) => [[it.address, it], [it.primary, it]]));
  return { ...cluster, nameOf: (address) => names.get(address)?.name ?? address };
}

function staleReason(cluster) {
  if (neededPaths().some((path) => failed.has(path))) return "mosmon does not respond";
  return cluster?.mosd.error ?? (cluster?.mosd.age_ms > TIMEOUT_MS && "mosd does not respond");
}

function drawStatus() {
  const cluster = documents.get("cluster");
  const reason = staleReason(cluster);
  const [text, style] = reason ? ["Stale", "bad"] : isPaused ? ["Paused", "warn"] : ["Live", "good"];
  setText(byId("status"), text);
  byId("status").className = `badge ${style}`;
  byId("stale").hidden = !reason;
  document.body.classList.toggle("offline", Boolean(reason));
  if (reason) {
    const since = cluster?.here ? ` since ${clock(cluster.time_ms - cluster.mosd.age_ms)}` : "";
    setText(byId("stale"), `No data${since}: ${reason}.`);
  }
}

function drawCluster() {
  const cluster = documents.get("cluster");
  if (!cluster) return;
  const { here, nodes, findings, jobs_running: running, jobs_waiting: waiting } = cluster;
  document.title = `${findings.length ? `(${findings.length}) ` : ""}mos cluster`;
  setText(byId("origin"), here ? `Cluster monitor on node ${cluster.nameOf(here)}` : "");
  setText(byId("version"), `mos ${cluster.version}`);
  setText(byId("count-nodes"), number(nodes.length));
  setText(byId("count-processes"), number(cluster.processes));
  setText(byId("count-queue"), running === null ? "" : number(running + waiting));
  setText(byId("selection"), `Node ${cluster.nameOf(selection)} ×`);
  byId("selection").hidden = !selection;
  showFindings(cluster);
  showMap(nodes, byId("metric").value, selection);
}

function drawHistory() {
  if (documents.has(historyPath())) showHistory(documents.get(historyPath()), range());
}

function drawTables() {
  const [cluster, data] = [documents.get("cluster"), documents.get(tablePath())];
  if (!cluster || !data) return;
  const view = VIEWS.get(tab());
  const { rows, notes } = view.read(data, cluster.nameOf);
  const query = byId("filter").value.trim();
  view.tables.forEach((table, at) => table.show(rows[at], query, selection));
  highlight(query ? new Set(view.tables.flatMap((table) => table.nodes())) : null);
  setText(byId("notes"), notes.filter(Boolean).join("\n"));
  byId("notes").hidden = !notes.some(Boolean);
}

async function load(path) {
  if (loading.has(path)) return;
  loading.add(path);
  const isFirst = !documents.has(path);
  try {
    const response = await fetch(`api/${path}`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(response.statusText);
    const data = await response.json();
    documents.set(path, path === "cluster" ? prepareCluster(data) : data);
    failed.delete(path);
  } catch {
    failed.add(path);
  }
  loading.delete(path);
  drawStatus();
  if (path === "cluster") drawCluster();
  if (path === "jobs") showTimelines(documents.get(path) ?? []);
  if (path === historyPath()) drawHistory();
  if (path === tablePath() || isFirst) drawTables();
}

function poll() {
  if (!isPaused && !document.hidden) neededPaths().forEach(load);
}

function openTab() {
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#${tab()}`;
  }
  byId("tables").replaceChildren(...VIEWS.get(tab()).tables.map((table) => table.root));
  byId("notes").hidden = true;
  load(tablePath());
}

function select(address) {
  selection = address === selection ? null : address;
  drawCluster();
  drawTables();
}

function togglePause() {
  isPaused = !isPaused;
  setText(byId("pause"), isPaused ? "Resume" : "Pause");
  drawStatus();
  poll();
}

function clearFilters() {
  byId("filter").value = "";
  byId("filter").blur();
  select(null);
}

function onKey(event) {
  const isTyping = event.target.matches("input, select") && event.key !== "Escape";
  if (isTyping || event.ctrlKey || event.altKey || event.metaKey) return;
  const link = document.querySelectorAll("nav a")[event.key - 1];
  link?.focus();
  if (link) link.click();
  else if (event.key === "/") byId("filter").focus();
  else if (event.key === "m") tabStop()?.focus();
  else if (event.key === "p") togglePause();
  else if (event.key === "Escape") clearFilters();
  else return;
  event.preventDefault();
}

/** Calls `apply` now and on each change of a menu, whose value is kept across visits. */
function bindMenu(id, apply) {
  const menu = byId(id);
  try {
    menu.value = localStorage.getItem(`mos-${id}`) ?? menu.value;
    menu.addEventListener("change", () => localStorage.setItem(`mos-${id}`, menu.value));
  } catch {
    // The browser forbids storage.
  }
  if (menu.selectedIndex < 0) menu.selectedIndex = 0;
  menu.addEventListener("change", () => apply(menu.value));
  apply(menu.value);
}

load("cluster");
load("jobs");
bindMenu("theme", (theme) => (document.documentElement.dataset.theme = theme));
bindMenu("metric", drawCluster);
bindMenu("range", () => load(historyPath()));
onSelect(select);
byId("selection").onclick = () => select(null);
byId("filter").oninput = drawTables;
byId("pause").onclick = togglePause;
document.onkeydown = onKey;
document.onvisibilitychange = poll;
window.onhashchange = openTab;
openTab();
setInterval(poll, POLL_MS);
