// The timelines of the running jobs, as in a report: the stacked states of the workers on each host.

import { byId, duration, element, number, sum, svgElement } from "./format.js";

const MAX_JOBS = 4;
const STATES = [
  ["computing", "computing"],
  ["for-cpu", "waiting for a CPU"],
  ["for-home", "waiting for home"],
  ["idle", "sleeping or idle"],
];

/** For each of STATES, its upper edge in each step. */
function layers(lanes) {
  const total = (value) => lanes[0].workers.map((_, at) => sum(lanes, (lane) => value(lane, at)));
  const runnable = (lane, at) => lane.computing[at] + lane.waiting_for_cpu[at];
  const active = (lane, at) => runnable(lane, at) + lane.waiting_for_home[at];
  const present = (lane, at) => Math.max(active(lane, at), lane.workers[at]);
  return [(lane, at) => lane.computing[at], runnable, active, present].map(total);
}

/** The chart reaches at least `limit`, which is drawn if it is given. */
function row(name, lanes, limit) {
  const edges = layers(lanes);
  const steps = edges[0].length;
  const top = Math.max(limit ?? 1, 1, ...edges.at(-1));
  const y = (value) => (100 - (100 * value) / top).toFixed(1);
  const area = (values) => `M0,100${values.map((it) => `V${y(it)}h1`).join("")}V100Z`;
  const losses = lanes.flatMap((lane) => lane.losses).map((at) => `M${at + 0.5},0V100`);
  const shapes = [
    ...STATES.map(([style], at) => [style, area(edges[at])]).reverse(),
    ["limit", limit ? `M0,${y(limit)}H${steps}` : ""],
    ["loss", losses.join("")],
  ];
  const svg = svgElement("svg", { viewBox: `0 0 ${steps} 100`, preserveAspectRatio: "none" });
  svg.role = "img";
  svg.ariaLabel = `Workers: ${name}`;
  svg.append(...shapes.map(([style, d]) => svgElement("path", { class: style, d })));
  const scale = element("span", "muted", `0 to ${Math.round(top)}`);
  return element("div", limit ? "lane whole" : "lane", element("span", "", name), svg, scale);
}

function progress(job) {
  const busy = sum(job.hosts, (host) => host.busy_cpus);
  const total = job.total_tasks ? ` of ${number(job.total_tasks)}` : "";
  const parts = [
    duration(job.elapsed_seconds * 1000),
    job.hosts.length ? `${number(busy)} of ${job.available_cpus} CPUs busy` : "measuring",
    (job.tasks || total) && `${number(job.tasks ?? 0)}${total} tasks finished`,
    job.seconds_left && `about ${duration(job.seconds_left * 1000)} left`,
  ];
  return parts.filter(Boolean).join(" · ");
}

function card(job) {
  const title = element("h2", "", `${job.name || job.command} (job ${job.pid})`);
  const heading = element("div", "toolbar", title, element("p", "grow", progress(job)));
  const steps = job.lanes[0]?.workers.length;
  if (!steps) return element("div", "card", heading);
  const entry = ([style, text]) => element("li", "", element("i", style), text);
  heading.append(element("ul", "states muted", ...[...STATES, ["loss", "loss"]].map(entry)));
  const hosts = job.lanes.map((lane, at) => row(at ? lane.name : `${lane.name} (home)`, [lane]));
  const ends = ["start", duration(steps * job.step_seconds * 1000)];
  const axis = element("p", "ends muted", ...ends.map((text) => element("span", "", text)));
  const whole = row("All hosts", job.lanes, job.available_cpus);
  return element("div", "card", heading, whole, ...(hosts.length > 1 ? hosts : []), axis);
}

/** Shows the newest jobs. */
export function showTimelines(jobs) {
  const shown = jobs.toSorted((a, b) => a.elapsed_seconds - b.elapsed_seconds).slice(0, MAX_JOBS);
  const more = jobs.length - shown.length;
  const note = more ? [element("p", "muted", `The Jobs tab has ${number(more)} more.`)] : [];
  byId("running").hidden = !jobs.length;
  byId("running").replaceChildren(...shown.map(card), ...note);
}
