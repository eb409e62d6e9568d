// What the agent told about the mesh, and the last two minutes of it.

import { ago, plain, short, span } from "./text.js";

export const HISTORY = 120; // seconds
const REFUSED = 600; // seconds for which somebody who was refused is shown among the nodes

const LATE = 8; // seconds without news that are no gap: rates are averages

const empty = () => new Float32Array(HISTORY).fill(NaN);

function remember(values, value) {
  values.copyWithin(0, 1);
  values[HISTORY - 1] = value ?? NaN;
}

/** Holds tables of rows; each row is one object for as long as it lives, so that views can refer to it. */
export class Mesh {
  constructor() {
    this.self = null;
    this.clear();
  }

  clear() {
    this.tick = 0; // seconds that were shown
    this.now = 0;
    this.shape = 0; // changes when nodes come, go, or move
    this.tables = { nodes: new Map(), topics: new Map(), links: new Map(), services: new Map(), offers: new Map(), events: new Map(), refusals: new Map(), interfaces: new Map(), total: new Map() };
    this.history = { bytes: empty(), messages: empty(), lost: empty() };
    this.refused = new Map();
  }

  /** Take who the agent is. All rows follow, as after a break nothing is known to be still true. */
  begin(self) {
    if (this.self?.uuid !== self.uuid) this.clear();
    this.self = self;
    this.isNew = true;
  }

  /** Take what changed, once a second. */
  take(changes) {
    const passed = this.now ? Math.min(HISTORY, Math.max(1, Math.round(changes.now - this.now))) : 1;
    this.now = changes.now;
    for (const [name, table] of Object.entries(this.tables)) this.merge(name, table, changes[name] ?? {});
    this.isNew = false;
    if (changes.refusals) this.findRefused();
    for (let second = 0; second < passed; second++) this.record(passed <= LATE || second === passed - 1);
  }

  merge(name, table, rows) {
    if (this.isNew) for (const id of table.keys()) if (!(id in rows)) this.drop(name, table, id);
    for (const [id, fields] of Object.entries(rows)) {
      if (fields === null) {
        this.drop(name, table, id);
        continue;
      }
      const known = table.get(id);
      if (name === "nodes" && (!known || "machine" in fields || "name" in fields)) this.shape += 1;
      const row = known ?? { id, table: name };
      if (!known) table.set(id, row);
      if (name === "topics" && !known) Object.assign(row, { values: empty(), rates: empty() });
      Object.assign(row, fields);
      if ("name" in fields) row.name = plain(fields.name);
      if ("machine" in fields) row.machine = plain(fields.machine);
    }
  }

  drop(name, table, id) {
    table.delete(id);
    if (name === "nodes") this.shape += 1;
  }

  record(isNow) {
    this.tick += 1;
    const total = this.total;
    for (const [name, values] of Object.entries(this.history)) remember(values, isNow ? total?.[name] : NaN);
    for (const topic of this.tables.topics.values()) {
      remember(topic.rates, isNow ? topic.rate : NaN);
      remember(topic.values, isNow && topic.kind === "number" ? topic.value : NaN);
    }
  }

  /** Make a node of each stranger that was refused lately: it is somewhere, and somebody may wonder why it fails. */
  findRefused() {
    const before = [...this.refused.keys()].join();
    const former = this.refused;
    this.refused = new Map();
    for (const one of this.tables.refusals.values()) {
      if (one.offence === "permission" || one.source === "others" || this.now - one.last > REFUSED) continue;
      const known = this.refused.get(one.source) ?? former.get(one.source) ?? { id: `refused ${one.source}`, table: "refused" };
      this.refused.set(one.source, known);
      Object.assign(known, {
        name: plain(one.source), machine: plain(one.machine), endpoint: one.source, groups: [], services: [],
        state: "refused", reason: one.reason, heard: Math.max(one.last, known.heard ?? 0),
      });
    }
    if ([...this.refused.keys()].join() !== before) this.shape += 1;
  }

  // -- what views ask for

  get total() { return this.tables.total.get(""); }
  get members() { return [...this.tables.nodes.values()]; }
  get nodes() { return [...this.tables.nodes.values(), ...this.refused.values()]; }
  get topics() { return [...this.tables.topics.values()]; }
  get services() { return [...this.tables.services.values()]; }
  get offers() { return [...this.tables.offers.values()]; }
  get events() { return [...this.tables.events.values()]; }
  get refusals() { return [...this.tables.refusals.values()]; }
  get interfaces() { return [...this.tables.interfaces.values()]; }

  node(id) { return this.tables.nodes.get(id); }
  known(ids) { return ids.map((id) => this.node(id)).filter(Boolean); }
  publisher(topic) { return this.node(topic.from); }
  readers(topic) { return this.known(topic.readers); }
  age(topic) { return Math.max(0, this.now - topic.at); }
  topicsOf(node) { return this.topics.filter((topic) => topic.from === node.id); }

  /** Return pairs of nodes that talk, each with its rate. */
  get links() {
    const found = [];
    for (const [id, { rate }] of this.tables.links) {
      const [from, to] = id.split(" ").map((one) => this.node(one));
      if (from && to) found.push({ from, to, rate });
    }
    return found;
  }

  partnersOf(node) {
    const partners = new Map();
    for (const link of this.links) {
      const other = link.from === node ? link.to : link.to === node ? link.from : null;
      if (other && other !== node && link.rate) partners.set(other, (partners.get(other) ?? 0) + link.rate);
    }
    return partners;
  }

  /** Return who subscribes to what a node publishes. */
  waitingFor(node) {
    return new Set(this.topicsOf(node).flatMap((topic) => this.readers(topic)));
  }

  /** Return whether a topic that was published regularly is not any more. */
  isLate(topic) {
    const usual = Math.max(...topic.rates.filter((rate) => rate > 0));
    const age = this.age(topic);
    return usual > 0 && age > 5 && age > 4 / usual;
  }
}

/** Return what people see: a node that is there but does not keep up is slow. */
export const lookOf = (node) => (node.state === "well" && node.lost ? "slow" : node.state === "gone" ? "silent" : node.state);

export function stateOf(node, now) {
  const passed = ago(now - node.heard);
  switch (node.state) {
    case "silent": return `silent for ${passed}`;
    case "gone": return `gone for ${passed}: ${node.reason}`;
    case "refused": return `refused: ${plain(node.reason)}`;
    default: return node.lost ? `slow: loses ${short(node.lost)} /s` : node.ends ? `well, certificate ends in ${span(Math.max(0, node.ends - now))}` : "well";
  }
}
