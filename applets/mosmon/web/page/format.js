// Formatting and DOM helpers. Data only ever becomes text nodes, and is never parsed as HTML.

export const byId = (id) => document.getElementById(id);

export function element(tag, className = "", ...children) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  created.append(...children);
  return created;
}

export function svgElement(tag, attributes) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  return created;
}

/** Leaves unchanged text alone, which keeps the user's selection. */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Adds or removes children until there are `length`. Existing ones keep the focus. */
export function resize(parent, length, create) {
  for (let have = parent.children.length; have > length; have--) parent.lastChild.remove();
  for (let have = parent.children.length; have < length; have++) parent.append(create());
  return [...parent.children];
}

export const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);

export const number = new Intl.NumberFormat("en", { maximumFractionDigits: 1 }).format;
export const percent = (ratio) => `${Math.round(ratio * 100)}%`;
export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

export function bytes(size) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), units.length - 1);
  return `${number(size / 1024 ** power)} ${units[power]}`;
}

export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  return seconds < 3600 ? `${Math.round(seconds / 60)} min` : `${number(seconds / 3600)} h`;
}

const TIME = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const DATE = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** The local time, with the date unless that is today. */
export function clock(ms) {
  const date = DATE.format(ms);
  return date === DATE.format() ? TIME.format(ms) : `${date}, ${TIME.format(ms)}`;
}
