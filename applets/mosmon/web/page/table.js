// A table that sorts, filters, and creates elements only for the rows that it shows.
//
// A column has a `title` and the `key` of its value in a row. Optional properties:
//   style   the class of its cells
//   format  (value, row) => text
//   badge   classes by value
//   bar     whether to draw the value, a ratio, as a bar

import { element, number, percent, resize, setText } from "./format.js";

const FIRST_PAGE = 25;
const collator = new Intl.Collator("en", { numeric: true });

function text({ key, format = String }, row) {
  return row[key] == null ? "" : format(row[key], row);
}

/** Missing values come last in both directions. */
function compare(a, b, direction) {
  if (a == null || b == null) return (a == null) - (b == null);
  return direction * (typeof a === "number" ? a - b : collator.compare(a, b));
}

function fill(content, column, row) {
  const value = row[column.key];
  setText(content, text(column, row));
  if (column.badge) content.className = `badge ${column.badge[value] ?? ""}`;
  if (column.bar) {
    content.className = value == null ? "" : "bar";
    content.style.setProperty("--fill", percent(value ?? 0));
  }
}

export class Table {
  #columns;
  #emptyText;
  #headers;
  #rows = [];
  #matching = [];
  #limit = FIRST_PAGE;
  #sortKey = null;
  #direction = 1;
  #body = element("tbody");
  #summary = element("span");
  #more = element("button", "", "Show more");
  #footer = element("p", "more muted", this.#summary, this.#more);

  constructor(label, emptyText, columns) {
    this.#columns = columns;
    this.#emptyText = emptyText;
    this.#headers = columns.map((column) => {
      const button = element("button", "", column.title);
      button.onclick = () => this.#sortBy(column, button.parentNode);
      return element("th", column.style, button);
    });
    this.#more.onclick = () => {
      this.#limit *= 4;
      this.#draw();
    };
    const head = element("thead", "", element("tr", "", ...this.#headers));
    const table = element("table", "", head, this.#body);
    table.ariaLabel = label;
    this.root = element("div", "", element("div", "scroll", table), this.#footer);
  }

  /** Shows the rows that contain every word of `query` and, if given, concern `node`. */
  show(rows, query, node) {
    const words = query.toLowerCase().split(/\s+/).filter(Boolean);
    const has = (row, word) => this.#columns.some((it) => text(it, row).toLowerCase().includes(word));
    this.#rows = rows;
    this.#matching = rows
      .filter((row) => !node || !row.nodes || row.nodes.includes(node))
      .filter((row) => words.every((word) => has(row, word)));
    this.#draw();
  }

  /** The addresses of the nodes that the matching rows concern. */
  nodes() {
    return this.#matching.flatMap((row) => row.nodes ?? []);
  }

  #sortBy({ key, style, bar }, header) {
    const initial = style === "number" || bar ? -1 : 1;
    this.#direction = this.#sortKey === key ? -this.#direction : initial;
    this.#sortKey = key;
    for (const other of this.#headers) other.ariaSort = null;
    header.ariaSort = this.#direction > 0 ? "ascending" : "descending";
    this.#draw();
  }

  #draw() {
    const [rows, key] = [this.#matching, this.#sortKey];
    if (key) rows.sort((a, b) => compare(a[key], b[key], this.#direction));
    const shown = Math.min(rows.length, this.#limit);
    const newCell = (column) => element("td", column.style, element("span"));
    const newLine = () => element("tr", "", ...this.#columns.map(newCell));
    resize(this.#body, shown, newLine).forEach((line, index) => {
      line.className = rows[index].stale ? "stale" : "";
      this.#columns.forEach((column, at) => fill(line.cells[at].firstChild, column, rows[index]));
    });
    const empty = this.#rows.length ? "Nothing matches the filter." : this.#emptyText;
    setText(this.#summary, shown ? `${number(shown)} of ${number(rows.length)}` : empty);
    this.#more.hidden = shown === rows.length;
    this.#footer.hidden = shown > 0 && shown === rows.length;
  }
}
