// The findings of mosctl doctor. Nodes with the same problem share one entry.

import { byId, count, duration, element, setText } from "./format.js";

const MAX_NAMES = 12;
let shown = "";

function subject(nodes) {
  if (nodes[0] === "here") return "This node";
  const more = nodes.length > MAX_NAMES ? ` and ${nodes.length - MAX_NAMES} more` : "";
  return `${nodes.length > 1 ? "Nodes" : "Node"} ${nodes.slice(0, MAX_NAMES).join(", ")}${more}`;
}

function entry(group) {
  const [{ what, cure }] = group;
  const nodes = subject(group.map((finding) => finding.node));
  return element(
    "li",
    "",
    element("p", "", element("strong", "", `${nodes}: `), what),
    element("p", "", element("strong", "", "Remedy: "), cure),
  );
}

const note = (text) => element("li", "note", element("strong", "", "Note: "), text);

export function showFindings({ findings, notes, doctor, nodes }) {
  const problems = findings.length ? count(findings.length, "problem") : "no problems";
  let summary = `Doctor found ${problems} ${duration(doctor.age_ms)} ago`;
  if (doctor.age_ms === null) summary = "Doctor is checking the cluster";
  if (doctor.error) summary = `Doctor failed: ${doctor.error}`;
  const isHealthy = !findings.length && !doctor.error;
  const isEmpty = isHealthy && !notes.length;
  byId("findings").hidden = isEmpty;
  byId("findings").classList.toggle("problems", !isHealthy);
  setText(byId("findings-title"), summary);
  setText(byId("health"), isEmpty ? summary : "");

  const current = JSON.stringify([findings, notes]);
  if (shown === current) return;
  shown = current;
  // Connection errors begin with the node's address.
  const general = findings.map((it) => ({
    ...it,
    node: nodes.find((node) => node.id === it.node)?.name ?? it.node,
    what: it.what.replace(/^[\d.]+: /, ""),
  }));
  const groups = Map.groupBy(general, (it) => [it.node === "here", it.what, it.cure].join());
  byId("findings-list").replaceChildren(...[...groups.values()].map(entry), ...notes.map(note));
}
