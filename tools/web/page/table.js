// A sortable HTML table with clickable rows. Only the rows on screen are refreshed.

import { attempt, make, makeSvg, naturalOrder, setText } from "./text.js";

const INITIAL_ROWS = 100; // every row adds to the cost of each update, and searching is faster than scrolling
const RESORT_INTERVAL = 5; // minimum seconds between changes of the row order
const KEYS = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" };

/** Return an SVG path through the known values; empty if there are fewer than two. */
export function lineThrough(values, { width, height, low, high }) {
  const known = values.filter((value) => !Number.isNaN(value));
  if (known.length < 2) return "";
  low ??= Math.min(...known);
  high ??= Math.max(...known);
  const span = high - low, count = values.length;
  const y = (value) => (span ? height - 1 - ((value - low) / span) * (height - 2) : height / 2);
  let path = "", isBroken = true;
  for (let index = 0; index < count; index++) {
    if (Number.isNaN(values[index])) {
      isBroken = true;
      continue;
    }
    path += `${isBroken ? "M" : "L"}${((index / (count - 1)) * width).toFixed(1)} ${y(values[index]).toFixed(1)}`;
    isBroken = false;
  }
  return path;
}

/** Create an empty sparkline. */
export function spark() {
  const box = { viewBox: "0 0 100 20", preserveAspectRatio: "none", "aria-hidden": "true" };
  return makeSvg("svg", box, makeSvg("path", { class: "line" }));
}

/**
 * Each column has a `label`, the functions `text` and `value`, and optionally `draw`, `stateClass`,
 * `className`, `width` and `phoneWidth`. Its function `more` returns a second line for narrow screens, which hide
 * some columns. `page` provides the mesh, the search terms and the current selection.
 */
export class Table {
  constructor(page, { columns, rows, open, sort = 0, descending = false, emptyText }) {
    Object.assign(this, { page, columns, rows, open, sort, descending, emptyText, lines: [], sorted: 0, maxRows: INITIAL_ROWS });
    this.head = make("tr", {}, ...columns.map((column, index) => this.heading(column, index)));
    this.body = make("tbody");
    this.body.addEventListener("click", (event) => {
      const line = event.target.closest("tr");
      if (line && open) open(line.row);
    });
    this.body.addEventListener("keydown", (event) => {
      const next = event.target.closest("tr")?.[KEYS[event.key]]?.querySelector("button");
      if (next) {
        event.preventDefault();
        next.focus();
      }
    });
    this.moreButton = make("button", { className: "further", onclick: () => this.showAll() });
    this.empty = make("p", { className: "empty" });
    this.table = make("table", {}, make("thead", {}, this.head), this.body);
    this.root = make("div", { className: "sheet card" }, this.table, this.moreButton, this.empty);
    this.watcher = new IntersectionObserver((entries) => {
      for (const { target, isIntersecting } of entries) {
        target.isVisible = isIntersecting;
        if (isIntersecting) this.fill(target);
      }
    }, { rootMargin: "100px" });
    this.arrange();
  }

  heading(column, index) {
    const isNumber = column.className?.includes("number");
    const button = make("button", { className: isNumber ? "number" : "", onclick: () => this.sortBy(index) }, column.label);
    const cell = make("th", { scope: "col", className: column.className ?? "" }, button);
    if (column.width) cell.style.setProperty("--width", column.width);
    if (column.phoneWidth) cell.style.setProperty("--phone-width", column.phoneWidth);
    return cell;
  }

  close() { this.watcher.disconnect(); }

  sortBy(index) {
    this.descending = this.sort === index ? !this.descending : Boolean(this.columns[index].className?.includes("number"));
    this.sort = index;
    this.arrange();
  }

  showAll() {
    const next = this.lines.length;
    this.maxRows = Infinity;
    this.arrange();
    this.lines[next]?.querySelector("button")?.focus({ preventScroll: true });
  }

  /** Rebuild and sort the rows. With `keepOrder`, new rows only take the places of removed ones, or come last. */
  arrange({ keepOrder = false } = {}) {
    const focused = this.body.querySelector("tr:focus-within")?.row;
    const { value } = this.columns[this.sort], sign = this.descending ? -1 : 1;
    const compare = (a, b) => (typeof a === "string" ? naturalOrder(a, String(b)) : (a ?? -1) - (b ?? -1));
    const sorted = this.rows().map((row) => [attempt(() => value(row)), row])
      .sort(([a, one], [b, other]) => sign * compare(a, b) || naturalOrder(one.name ?? "", other.name ?? ""))
      .map(([, row]) => row);
    const rows = keepOrder ? this.inShownOrder(sorted) : sorted;
    this.count = rows.length;
    const remaining = rows.length - this.maxRows;
    if (remaining > 0) rows.length = this.maxRows;
    this.moreButton.hidden = remaining <= 0;
    setText(this.moreButton, `Show ${remaining} more`);
    [...this.head.children].forEach((cell, index) => {
      if (index === this.sort) cell.ariaSort = this.descending ? "descending" : "ascending";
      else cell.removeAttribute("aria-sort");
    });
    this.setLength(rows.length);
    rows.forEach((row, index) => {
      const line = this.lines[index];
      if (line.row !== row) {
        line.row = row;
        this.fill(line);
      }
    });
    if (keepOrder) this.lines[rows.indexOf(focused)]?.querySelector("button")?.focus({ preventScroll: true });
    this.table.hidden = !rows.length;
    this.empty.hidden = Boolean(rows.length);
    const isSearching = this.page.words.length > 0;
    setText(this.empty, isSearching ? "Nothing here matches the search. The counts on the tabs show which views have matches." : this.emptyText);
    this.sorted = this.page.mesh.tick;
  }

  inShownOrder(rows) {
    const current = new Set(rows), shown = new Set(this.lines.map((line) => line.row));
    const added = rows.filter((row) => !shown.has(row));
    const kept = [...shown].map((row) => (current.has(row) ? row : added.shift()));
    return [...kept.filter(Boolean), ...added];
  }

  setLength(length) {
    while (this.lines.length < length) {
      const line = this.newLine();
      this.lines.push(line);
      this.body.append(line);
      this.watcher.observe(line);
    }
    while (this.lines.length > length) {
      const line = this.lines.pop();
      this.watcher.unobserve(line);
      line.remove();
    }
  }

  newLine() {
    return make("tr", { className: this.open ? "opens" : "" }, ...this.columns.map((column, index) => {
      const content = column.draw ? spark() : make(index === 0 && this.open ? "button" : "span");
      const more = column.more ? [make("small")] : [];
      return make("td", { className: column.className ?? "" }, content, ...more);
    }));
  }

  fill(line) {
    this.columns.forEach((column, index) => attempt(() => {
      const cell = line.cells[index];
      if (column.draw) column.draw(line.row, cell.firstChild.firstChild);
      else setText(cell.firstChild, column.text(line.row));
      if (column.more) setText(cell.lastChild, column.more(line.row));
      const stateClass = `${column.className ?? ""} ${column.stateClass?.(line.row) ?? ""}`;
      if (cell.className !== stateClass) cell.className = stateClass;
    }));
    line.classList.toggle("chosen", this.page.isOpen(line.row));
  }

  /** Refresh the visible rows. Their order is held while the table is hovered or focused. */
  update() {
    const isDue = this.page.mesh.tick - this.sorted >= RESORT_INTERVAL || !this.lines.length;
    const rows = new Set(this.rows());
    const haveRowsChanged = rows.size !== this.count || this.lines.some((line) => !rows.has(line.row));
    if (isDue || haveRowsChanged) this.arrange({ keepOrder: this.body.matches(":hover, :focus-within") });
    for (const line of this.lines) if (line.isVisible) this.fill(line);
  }
}
