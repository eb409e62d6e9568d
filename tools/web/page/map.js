// The map: machines in two columns, sorted by name, with the traffic between their nodes drawn in the middle.

import { healthOf, stateOf } from "./mesh.js";
import { attempt, formatByteRate, make, makeSvg, naturalOrder, setText } from "./text.js";

const MAX_LINKS = 60, MAX_LINKS_ON_PHONES = 25;
const RESELECT_INTERVAL = 15; // seconds before the busiest links are selected again
const FEW = 12, SOME = 80; // node counts up to which rates and names are shown, respectively
const MAX_PART_SIZE = 24; // nodes per block in a large mesh, where links connect blocks instead of nodes
const MAX_LINK_WIDTH = 8; // pixels

const isAddress = (name) => /^[\d[]/.test(name);
const sum = (pairs) => pairs.reduce((total, pair) => total + pair.rate, 0);

export class MeshMap {
  constructor(page) {
    this.page = page;
    this.mesh = page.mesh;
    this.caption = make("p", { className: "name" });
    this.scaleLabel = make("span");
    this.columns = make("div", { className: "columns" });
    this.root = make("div", { className: "map card" }, make("div", { className: "caption" }, this.caption, this.legend()), this.columns);
    this.buttons = new Map();
    this.parts = new Map();
    this.drawn = [];
    this.watcher = new ResizeObserver(() => this.measure());
    this.watcher.observe(this.columns);
    const nodeAt = (event) => event.target.closest?.(".node")?.node;
    this.columns.addEventListener("pointerover", (event) => this.point(nodeAt(event)));
    this.columns.addEventListener("pointerleave", () => this.point());
    this.columns.addEventListener("focusin", (event) => this.point(nodeAt(event)));
    this.columns.addEventListener("focusout", () => this.point());
    this.columns.addEventListener("click", (event) => {
      const node = nodeAt(event);
      if (node) page.open(node);
    });
    this.columns.addEventListener("keydown", (event) => this.move(event));
    this.build();
  }

  legend() {
    const mark = (look) => make("span", { className: `mark ${look}` });
    return make("div", { className: "scale", ariaHidden: "true" },
      mark("idle wide"), make("span", { className: "wide" }, "quiet"), mark("wide"), make("span", { className: "wide" }, "busy"),
      mark("slow"), "slow", mark("silent"), "silent", mark("gone"), "gone or failing", mark("refused"), "refused", make("i"), this.scaleLabel);
  }

  close() { this.watcher.disconnect(); }

  // -- layout: positions depend only on names, so that nodes stay where users expect them

  build() {
    const focused = document.activeElement?.node, nodes = this.mesh.nodes;
    this.layoutVersion = this.mesh.layoutVersion;
    this.narrow = innerWidth <= 700;
    this.size = nodes.length <= FEW ? "few" : nodes.length <= SOME && !this.narrow ? "some" : "many";
    this.columns.className = `columns ${this.size}`;
    this.links = makeSvg("svg", { "aria-hidden": "true" });
    this.buttons.clear();
    this.parts.clear();
    this.partOf = new Map();
    const sides = this.divide(nodes);
    this.columns.replaceChildren(this.links, ...sides.map((parts, index) => {
      const column = make("div", { className: `column ${index ? "right" : "left"}` });
      for (const part of parts) column.append(this.place(part, index === 1));
      return column;
    }));
    const first = this.buttons.get(focused) ?? this.buttons.values().next().value;
    if (first) first.tabIndex = 0;
    if (this.buttons.has(focused)) first.focus({ preventScroll: true });
    this.measure();
  }

  /** Distribute the machines over both columns in name order. A machine with many nodes is split into parts. */
  divide(nodes) {
    const machines = new Map();
    for (const node of nodes) machines.set(node.machine, [...(machines.get(node.machine) ?? []), node]);
    const total = nodes.length + .4 * machines.size;
    const half = Math.ceil(nodes.length / 2), isSingleMachine = machines.size === 1;
    const largest = this.size === "many" ? MAX_PART_SIZE : isSingleMachine ? half : Math.max(FEW, half);
    const parts = [...machines]
      .sort(([a], [b]) => isAddress(a) - isAddress(b) || naturalOrder(a, b))
      .flatMap(([name, members]) => {
        members.sort((a, b) => (a.state === "refused") - (b.state === "refused") || naturalOrder(a.name, b.name) || naturalOrder(a.id, b.id));
        const count = Math.ceil(members.length / largest), each = Math.ceil(members.length / count);
        return Array.from({ length: count }, (_, index) => ({
          name, title: count > 1 && !isSingleMachine ? `${name} ${index + 1}/${count}` : name, nodes: members.slice(index * each, (index + 1) * each),
        }));
      });
    const sides = [[], []];
    let before = 0;
    for (const part of parts) {
      const weight = part.nodes.length + .4;
      sides[before + weight / 2 <= total / 2 ? 0 : 1].push(part);
      before += weight;
    }
    return sides;
  }

  place({ name, title: shown, nodes }, isRight) {
    const list = make("ul"), id = `${name}\n${this.parts.size}`;
    for (const node of nodes) {
      const button = make("button", { className: "node", tabIndex: -1 }, make("span", { className: "mark" }), make("span", { className: "name" }, node.name), make("span", { className: "rate" }));
      button.node = node;
      this.buttons.set(node, button);
      this.partOf.set(node, id);
      list.append(make("li", {}, button));
    }
    const title = make("button", { className: "name", title: `Search for ${name}`, onclick: () => this.page.search(name) }, shown);
    const root = make("section", { className: "machine" }, make("h2", {}, title), list);
    this.parts.set(id, { root, list, isRight, nodes });
    return root;
  }

  /** Return the point at which links attach to a node, or to a part of a machine. */
  anchor(end) {
    const part = this.parts.get(this.partOf.get(end) ?? end), box = this.columns.getBoundingClientRect();
    const target = this.partOf.has(end) && this.size !== "many" ? this.buttons.get(end) : part.list;
    const at = target.getBoundingClientRect(), edge = part.list.getBoundingClientRect();
    return { x: (part.isRight ? edge.left : edge.right) - box.left, y: at.top - box.top, height: at.height, isRight: part.isRight };
  }

  // -- links

  /** Return the pairs that exchange traffic, with both directions summed. A large mesh is aggregated by machine. */
  pair() {
    const pairs = new Map(), end = (node) => (this.size === "many" ? this.partOf.get(node) : node);
    for (const { from, to, rate } of this.mesh.links) {
      const [a, b] = [end(from), end(to)];
      if (a === b || !this.partOf.has(from) || !this.partOf.has(to)) continue;
      const ids = [a.id ?? a, b.id ?? b], isReversed = ids[0] > ids[1], key = (isReversed ? ids.reverse() : ids).join("\t");
      if (!pairs.has(key)) pairs.set(key, { key, ends: isReversed ? [b, a] : [a, b], rate: 0 });
      pairs.get(key).rate += rate;
    }
    return pairs;
  }

  get maxLinks() { return this.narrow ? MAX_LINKS_ON_PHONES : MAX_LINKS; }

  /** Select the busiest links, and draw them between the current positions of their ends. */
  measure() {
    if (!this.columns.isConnected) return;
    if ((innerWidth <= 700) !== this.narrow) {
      this.build();
      return;
    }
    const pairs = this.pair(), all = [...pairs.values()].filter((pair) => pair.rate).sort((a, b) => b.rate - a.rate);
    this.updateScale(all);
    this.drawn = all.slice(0, this.maxLinks);
    this.count = all.length;
    this.share = sum(this.drawn) / (sum(all) || 1);
    this.chosen = this.mesh.tick;
    const anchors = new Map();
    for (const pair of this.drawn) for (const end of pair.ends) if (!anchors.has(end)) anchors.set(end, { ...this.anchor(end), ports: [] });
    for (const pair of this.drawn) {
      pair.at = [];
      pair.ends.forEach((end, index) => anchors.get(end).ports.push({ pair, index, other: anchors.get(pair.ends[1 - index]) }));
    }
    for (const { ports, y, height } of anchors.values()) {
      ports.sort((a, b) => a.other.y - b.other.y);
      ports.forEach(({ pair, index }, position) => { pair.at[index] = y + height * (.12 + (.76 * (position + .5)) / ports.length); });
    }
    this.links.replaceChildren(...this.drawn.map((pair) => {
      const [a, b] = pair.ends.map((end) => anchors.get(end));
      pair.path = makeSvg("path", { class: "link rest", d: this.curve({ ...a, y: pair.at[0] }, { ...b, y: pair.at[1] }) });
      return pair.path;
    }));
    this.refresh(pairs);
    this.point(this.pointed, true);
  }

  curve(a, b) {
    const fullWidth = this.columns.clientWidth;
    const reach = a.isRight === b.isRight ? Math.min(fullWidth * .2, 24 + Math.abs(b.y - a.y) * .5) : Math.abs(b.x - a.x) * .5;
    const from = a.x + (a.isRight ? -reach : reach), to = b.x + (b.isRight ? -reach : reach);
    return ["M", a.x, a.y, "C", from, a.y, to, b.y, b.x, b.y].map((part) => (typeof part === "number" ? part.toFixed(1) : part)).join(" ");
  }

  width(rate) { return rate > 0 ? Math.max(.75, Math.sqrt(rate / this.maxRate) * MAX_LINK_WIDTH) : 0; }

  /** Set the scale. It changes in 1-2-5 steps, so that line widths do not fluctuate. */
  updateScale(pairs) {
    const maxRate = Math.max(1, ...pairs.map((pair) => pair.rate)), power = 10 ** Math.floor(Math.log10(maxRate));
    this.maxRate = power * [1, 2, 5, 10].find((step) => step * power >= maxRate);
    setText(this.scaleLabel, formatByteRate(this.maxRate));
    this.scaleLabel.hidden = this.scaleLabel.previousSibling.hidden = !pairs.some((pair) => pair.rate);
  }

  // -- updates, once a second

  update() {
    if (this.layoutVersion !== this.mesh.layoutVersion) return this.build();
    const pairs = this.pair();
    if (this.mesh.tick - this.chosen >= RESELECT_INTERVAL || this.isMissing(pairs)) this.measure();
    else this.refresh(pairs);
  }

  /** Return whether an undrawn link should be added now: there is room for it, or it is much busier than a drawn one. */
  isMissing(pairs) {
    const rates = this.drawn.map((pair) => pairs.get(pair.key)?.rate ?? 0), drawn = new Set(this.drawn.map((pair) => pair.key));
    const least = this.drawn.length < this.maxLinks ? 0 : 2 * Math.min(...rates);
    return [...pairs.values()].some((pair) => pair.rate > least && !drawn.has(pair.key));
  }

  refresh(pairs) {
    this.updateScale([...pairs.values()]);
    const { words } = this.page, hits = new Set(this.mesh.nodes.filter((node) => this.page.isFound(node)));
    const ends = new Set([...hits, ...[...hits].map((node) => this.partOf.get(node))]);
    this.columns.classList.toggle("searching", words.length > 0);
    for (const pair of this.drawn) {
      const width = this.width(pairs.get(pair.key)?.rate ?? 0).toFixed(1);
      if (pair.width !== width) pair.path.setAttribute("stroke-width", pair.width = width);
      pair.path.classList.toggle("aside", words.length > 0 && !pair.ends.some((end) => ends.has(end)));
    }
    for (const [node, button] of this.buttons) attempt(() => this.paint(node, button, hits.has(node)));
    for (const { root, nodes } of this.parts.values()) root.classList.toggle("troubled", nodes.some((node) => healthOf(node) !== "well"));
    this.updateCaption();
  }

  paint(node, button, isFound) {
    const flow = (node.out ?? 0) + (node.in ?? 0), look = healthOf(node);
    const heat = node.state !== "well" || flow < 1e3 ? 0 : flow < 3e4 ? 1 : flow < 5e5 ? 2 : 3;
    const name = `node ${look}${isFound ? " found" : ""}${this.page.isOpen(node) ? " chosen" : ""}${button.extra ?? ""}`;
    if (button.look !== name) {
      button.className = button.look = name;
      button.firstChild.className = `mark ${look}`;
    }
    if (button.heat !== heat) button.style.setProperty("--heat", button.heat = heat);
    const label = `${node.name}, ${node.machine}, ${look}`;
    if (button.label !== label) button.ariaLabel = button.label = label;
    if (this.size === "few") setText(button.lastChild, node.state === "refused" ? "" : formatByteRate(node.out === null ? null : flow));
  }

  // -- highlighting one node

  /** Highlight the peers of a node; by default, those of the selected node. */
  point(node = this.page.openNode(), force = false) {
    if (!this.buttons.has(node)) node = undefined;
    if (node === this.pointed && !force) return;
    this.pointed = node;
    for (const path of this.links.querySelectorAll(".own")) path.remove();
    const isSilent = node?.state === "silent" || node?.state === "gone", partners = node ? this.mesh.partnersOf(node) : new Map();
    if (isSilent) for (const reader of this.mesh.waitingFor(node)) partners.set(reader, 0);
    this.columns.classList.toggle("pointing", partners.size > 0);
    for (const [other, button] of this.buttons) {
      button.extra = other === node ? " pointed" : partners.has(other) ? " partner" : "";
      button.classList.toggle("pointed", other === node);
      button.classList.toggle("partner", partners.has(other));
      button.look = null;
    }
    if (node) this.drawOwn(node, partners, isSilent);
    this.partners = partners;
    this.updateCaption();
  }

  drawOwn(node, partners, isSilent) {
    const from = this.anchor(node), ends = new Map();
    for (const [other, rate] of partners) {
      const end = this.size === "many" ? this.partOf.get(other) : other;
      if (end !== undefined && end !== this.partOf.get(node)) ends.set(end, (ends.get(end) ?? 0) + rate);
    }
    for (const [end, rate] of ends) {
      if (!this.partOf.has(end) && !this.parts.has(end)) continue;
      const to = this.anchor(end), middle = (anchorBox) => ({ ...anchorBox, y: anchorBox.y + anchorBox.height / 2 });
      const width = Math.max(1.25, this.width(rate)).toFixed(1);
      this.links.append(makeSvg("path", { class: `link own${isSilent ? " missed" : ""}`, "stroke-width": width, d: this.curve(middle(from), middle(to)) }));
    }
  }

  /** Update the caption that describes what the map shows. */
  updateCaption() {
    const node = this.pointed;
    if (!node) {
      const share = `The ${this.drawn.length} busiest links: ${Math.round(100 * this.share)} % of the traffic`;
      setText(this.caption, this.narrow ? "Tap a node to highlight its links." : this.drawn.length < this.count ? share : "Hover over a node to highlight its links.");
      return;
    }
    this.caption.lastText = null;
    const count = this.partners.size;
    const flows = node.out === null ? " does not report its traffic" : ` sends ${formatByteRate(node.out)}, receives ${formatByteRate(node.in)}, talks to ${count}`;
    const rest = node.state === "well" ? flows : ` ${stateOf(node, this.mesh.now)}${count ? `; ${count} waiting for it` : ""}`;
    this.caption.replaceChildren(make("b", {}, node.name.length > 60 ? `${node.name.slice(0, 60)}…` : node.name), rest);
  }

  /** Move the focus with the arrow keys: within a column, or across to the other one. */
  move(event) {
    const all = [...this.buttons.values()], at = all.indexOf(event.target);
    if (at < 0) return;
    const isRight = (button) => this.parts.get(this.partOf.get(button.node)).isRight;
    const across = () => {
      const y = event.target.getBoundingClientRect().top, distance = (button) => Math.abs(button.getBoundingClientRect().top - y);
      return all.filter((button) => isRight(button) !== isRight(event.target)).sort((a, b) => distance(a) - distance(b))[0];
    };
    const sideways = (step) => (this.size === "many" ? all[at + step] : (step > 0) !== isRight(event.target) ? across() : null);
    const next = {
      ArrowDown: () => all[at + 1], ArrowUp: () => all[at - 1], ArrowLeft: () => sideways(-1), ArrowRight: () => sideways(1),
      Home: () => all[0], End: () => all.at(-1),
    }[event.key]?.();
    if (!next) return;
    event.preventDefault();
    event.target.tabIndex = -1;
    next.tabIndex = 0;
    next.focus();
  }
}
