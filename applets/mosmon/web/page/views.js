// The five tabs. `read` turns a tab's document into rows for each of its tables, and into notes
// about missing data. A row lists in `nodes` the addresses for which the node map selects it.

import { bytes, clock, count, duration, number, percent, sum } from "./format.js";
import { Table } from "./table.js";

/** Processes and jobs that were read longer ago are marked as stale. */
const STALE_MS = 30_000;

const numeric = (title, key, format = number) => ({ title, key, format, style: "number" });
const PROCESS = [
  { title: "PID", key: "pid" },
  { title: "User", key: "user" },
  { title: "Command", key: "command", style: "command" },
  { title: "Home", key: "home" },
];
const isStale = (source) => Boolean(source.error) || source.age_ms > STALE_MS;
const staleState = (state, row) => (row.stale ? `${state} (stale)` : state);

const ENCRYPTION_REMEDIES = {
  off: 'write "preferred" or "required" to /etc/mosix/encryption',
  unavailable: "upgrade mos",
};

function encryptionNotes(all) {
  return Object.entries(ENCRYPTION_REMEDIES).map(([state, remedy]) => {
    const { length } = all.filter((node) => node.encryption === state);
    return length && `Encryption is ${state} on ${count(length, "node")}. To enable it, ${remedy}.`;
  });
}

const nodes = {
  tables: [
    new Table("Nodes", "No nodes are known.", [
      { title: "Node", key: "name" },
      {
        title: "State",
        key: "state",
        format: staleState,
        badge: { up: "good", blocked: "warn", unreachable: "bad", down: "bad" },
      },
      numeric("Load", "load", (load) => load.toFixed(2)),
      { title: "CPU demand", key: "cpu", format: percent, bar: true },
      {
        title: "Memory",
        key: "memory",
        format: (used, node) => `${percent(used)} of ${bytes(node.memory_total)}`,
        bar: true,
      },
      numeric("CPUs", "cpus"),
      numeric("Speed", "speed", String),
      numeric("Guests", "guests"),
      numeric("Frozen", "frozen"),
      { title: "Encryption", key: "encryption", badge: { off: "warn", unavailable: "warn" } },
      { title: "Cluster", key: "cluster" },
      {
        title: "Address",
        key: "address",
        format: (address, node) => (node.host && node.number ? `${address} (node ${node.id})` : address),
      },
      numeric("Report age", "age_ms", duration),
    ]),
  ],
  read: (cluster) => ({
    rows: [cluster.nodes.map((it) => ({ ...it, cluster: it.partner ?? "own", nodes: [it.primary] }))],
    notes: encryptionNotes(cluster.nodes),
  }),
};

const processes = {
  document: "processes",
  tables: [
    new Table("Processes", "No processes are running under mosrun or mosbatch.", [
      ...PROCESS,
      { title: "Runs on", key: "node" },
      {
        title: "State",
        key: "state",
        format: staleState,
        badge: { remote: "info", batch: "info", migrating: "good", frozen: "warn" },
      },
      numeric("Migrations", "migrations"),
      { title: "Why it stays", key: "stays", style: "prose" },
    ]),
  ],
  read(homes, name) {
    const rows = homes.flatMap(({ home, source, processes }) =>
      processes.toSorted((a, b) => a.pid - b.pid).map((process) => ({
        ...process,
        home: name(home),
        node: name(process.node),
        nodes: [home, process.node],
        stale: isStale(source),
      })),
    );
    const missing = homes.filter(({ source }) => source.error || source.age_ms === null);
    const omitted = sum(homes, (home) => home.omitted);
    const notes = [
      missing.length &&
        `No current process list from ${count(missing.length, "node")}. ` +
          `Node ${name(missing[0].home)}: ${missing[0].source.error ?? "not queried yet"}.`,
      omitted && `Too many processes: ${number(omitted)} are not listed. Use mos ps to see them.`,
    ];
    return { rows: [rows], notes };
  },
};

const migrations = {
  document: "migrations",
  tables: [
    new Table("Migrations", "No process has migrated yet.", [
      { title: "Time", key: "time_ms", format: clock },
      ...PROCESS,
      { title: "Route", key: "route" },
      { title: "Outcome", key: "outcome", badge: { completed: "good", failed: "bad" } },
      numeric("Pause", "pause_ms", (ms) => `${number(ms)} ms`),
      numeric("Sent", "bytes", bytes),
      { title: "Error", key: "error", style: "prose" },
    ]),
  ],
  read(all, name) {
    const rows = all.map((migration) => ({
      ...migration,
      home: name(migration.home),
      route: `${name(migration.from)} → ${name(migration.to)}`,
      nodes: [migration.home, migration.from, migration.to],
    }));
    return { rows: [rows], notes: [] };
  },
};

const queue = {
  document: "queue",
  tables: [
    new Table("Shares", "No users to show.", [
      { title: "User", key: "user" },
      { title: "Share of reserved CPUs", key: "share", format: percent, bar: true },
      { title: "Share by weight", key: "entitled", format: percent, bar: true },
      numeric("CPUs", "cpus"),
      numeric("Running", "running"),
      numeric("Waiting", "waiting"),
      numeric("Recent CPU time", "recent_cpu_seconds", (seconds) => duration(seconds * 1000)),
    ]),
    new Table("Jobs", "No jobs to show. Submit one with mos run -q.", [
      ...PROCESS,
      { title: "State", key: "state", format: staleState, badge: { running: "good" } },
      { title: "Reserved node", key: "node" },
      numeric("Priority", "priority"),
      numeric("CPUs", "cpus"),
      numeric("Memory", "memory", (size) => (size ? bytes(size) : "")),
      { title: "Why it waits", key: "waiting", style: "prose" },
    ]),
    new Table("Recent jobs from this node", "No job has ended yet.", [
      ...PROCESS.filter((column) => column.key !== "home"),
      { title: "Node", key: "node" },
      { title: "Ended", key: "ended_ms", format: clock },
      { title: "Result", key: "result" },
      numeric("CPU time", "cpu_ms", duration),
      numeric("Peak memory", "peak_memory", bytes),
    ]),
  ],
  read({ source, shares, jobs, finished, warnings, omitted }, name) {
    const stale = isStale(source);
    const [cpus, weight] = [sum(shares, (it) => it.cpus), sum(shares, (it) => it.weight)];
    const users = shares.map((it) => ({
      ...it,
      share: it.cpus / (cpus || 1),
      entitled: it.weight / (weight || 1),
      stale,
    }));
    const rows = jobs.map((job) => ({
      ...job,
      home: name(job.home),
      node: name(job.node),
      state: job.waiting ? "waiting" : "running",
      nodes: [job.home, job.node],
      stale,
    }));
    const error = source.error ?? (source.age_ms === null && "waiting for its manager");
    const notes = [
      error && `The queue is unavailable: ${error}.`,
      omitted && `Too many jobs: ${number(omitted)} are not listed. Use mos q to see them.`,
      ...warnings,
    ];
    const ended = finished.map((job) => ({ ...job, node: name(job.node), nodes: [job.node] }));
    return { rows: [users, rows, ended], notes };
  },
};

const JOB = { title: "Job", key: "job" };
const rate = (size) => `${bytes(size)}/s`;

const jobs = {
  document: "jobs",
  tables: [
    new Table("Running jobs", "No job of mosmon's user runs on this node under --workers.", [
      JOB,
      { title: "Command", key: "command", style: "command" },
      numeric("Elapsed", "elapsed_seconds", (seconds) => duration(seconds * 1000)),
      {
        title: "Busy CPUs",
        key: "busy",
        format: (share, job) => `${number(share * job.available_cpus)} of ${job.available_cpus}`,
        bar: true,
      },
      numeric("Finished tasks", "tasks", (done, job) =>
        job.total_tasks ? `${number(done)} of ${number(job.total_tasks)}` : number(done),
      ),
      numeric("Time left", "seconds_left", (seconds) => duration(seconds * 1000)),
      numeric("Tasks per second", "rate"),
    ]),
    new Table("Hosts of the jobs", "No figures to show.", [
      JOB,
      { title: "Host", key: "name", format: (name, host) => (host.home ? `${name} (home)` : name) },
      numeric("Busy CPUs", "busy_cpus"),
      numeric("Workers", "workers"),
      numeric("Waiting for home", "waiting_for_home"),
      numeric("Memory", "memory_bytes", bytes),
      numeric("Sends", "sent", rate),
      numeric("Receives", "received", rate),
    ]),
    new Table("Processes of the jobs", "No processes to show.", [
      JOB,
      { title: "PID", key: "pid" },
      { title: "Command", key: "command", style: "command" },
      { title: "Host", key: "host" },
      numeric("CPU", "cpu", percent),
      { title: "Survives a loss", key: "survives", badge: { yes: "good", no: "warn" } },
      { title: "Why", key: "why", style: "prose" },
    ]),
  ],
  read(all) {
    const rowsOf = (key) => all.flatMap((job) => job[key].map((row) => ({ ...row, job: job.pid })));
    const totals = all.map((job) => ({
      ...job,
      job: job.pid,
      tasks: job.tasks ?? (job.total_tasks ? 0 : null),
      busy: job.hosts.length ? sum(job.hosts, (it) => it.busy_cpus) / job.available_cpus : null,
      rate: job.hosts.length && job.tasks ? job.tasks_per_second : null,
    }));
    const answers = { true: "yes", false: "no", null: "at home" };
    const members = rowsOf("processes").map((it) => ({ ...it, survives: answers[it.survives] }));
    const omitted = sum(all, (job) => job.omitted);
    const notes = [omitted && `${number(omitted)} more processes are not listed.`];
    return { rows: [totals, rowsOf("hosts"), members], notes };
  },
};

export const VIEWS = new Map(Object.entries({ nodes, processes, migrations, queue, jobs }));
