// The status page: who is well, views, search and keys. `docs/agent.md` describes it for users.

import { Detail, valueOf } from "./detail.js";
import { MeshMap } from "./map.js";
import { Mesh, lookOf, stateOf } from "./mesh.js";
import { Table, lineThrough, spark } from "./table.js";
import { ago, attempt, clock, make, often, perSecond, plain, say, short, span } from "./text.js";

const element = (id) => document.getElementById(id);
const mesh = new Mesh();
const RETRY = 3000; // milliseconds
const MOST_TROUBLES = 6, ON_PHONES = 3;
const WORDS = {
  entered: "came", evasive: "fell silent", joined: "joined", left: "left", offered: "offers", withdrew: "offers no more",
  refused: "refused", missed: "missed", node_up: "machine up", node_down: "machine down", link_up: "link up", link_down: "link down",
};

// ---------------------------------------------------------------- what views share

const page = {
  mesh, words: [], view: "",
  open(item) { detail.open(item); },
  isOpen: (row) => Boolean(detail.item) && (row === detail.item || nodeOf(row) === detail.item),
  openNode: () => (["nodes", "refused"].includes(detail.item?.table) ? detail.item : undefined),
  matches(...texts) {
    if (!page.words.length) return true;
    const all = texts.join("\n").toLowerCase();
    return page.words.every((word) => all.includes(word));
  },
  isFound: (node) => page.matches(node.name, node.machine, node.endpoint, stateOf(node, mesh.now), ...node.groups, ...node.services),
  search(text) {
    element("search").value = text;
    page.words = text.toLowerCase().split(/\s+/).filter(Boolean);
    current?.arrange?.();
    refresh();
    if (!detail.item) detail.rest();
  },
  isListening: () => Boolean(stream),
  refresh: () => refresh(),
  point: () => current?.point?.(),
};

const names = (nodes, others = 0) => {
  const count = nodes.length + others;
  if (!count) return "nobody";
  return nodes.length ? `${nodes[0].name}${count > 1 ? ` +${count - 1}` : ""}` : `${count} unknown`;
};
const readers = (topic) => (topic.multicast
  ? `${topic.readers.length + topic.others} (${topic.multicast} multicast)`
  : names(mesh.readers(topic), topic.others));
const publisher = (topic) => mesh.publisher(topic)?.name ?? "unknown";

/** Return the node that an event or a refusal is about. */
function nodeOf(row) {
  if (row.table === "refusals") return mesh.refused.get(row.source);
  return row.table === "events" ? mesh.members.find((node) => node.uuid === row.uuid) ?? mesh.refused.get(hostOf(row.source)) : undefined;
}
const hostOf = (source = "") => source.replace(/:\d+$/, "");
const openNodeOf = (row) => {
  const node = nodeOf(row);
  if (node) page.open(node);
};

function wordOf(event) {
  if (event.event !== "exited") return WORDS[event.event] ?? event.event.replaceAll("_", " ");
  return event.reason === "goodbye" ? "went" : "is gone";
}
const isTrouble = (event) => event.event === "evasive" || (event.event === "exited" && event.reason !== "goodbye");
const whoOf = (event) => plain(event.name || event.who || event.source || event.node || " ");
function moreOf(event) {
  const { group, service, reason, count, offence, link } = event;
  const parts = [offence, group && `group ${group}`, service && `service ${service}`, reason, link, count > 1 && `${count} times`];
  return plain(parts.filter(Boolean).join(", ") || " ");
}

const found = {
  nodes: () => mesh.members.filter(page.isFound),
  topics: () => mesh.topics.filter((topic) => page.matches(topic.name, topic.kind ?? "", publisher(topic), mesh.isLate(topic) ? "late" : "", ...mesh.readers(topic).map((node) => node.name))),
  services: () => mesh.services.filter((one) => page.matches(one.name, ...mesh.known(one.by).map((node) => node.name))),
  offers: () => mesh.offers.filter((one) => page.matches(one.name, one.machine, one.address, one.state, ...one.tags)),
  events: () => mesh.events.filter((event) => page.matches(wordOf(event), whoOf(event), moreOf(event))),
  refusals: () => mesh.refusals.filter((one) => page.matches(one.offence, one.source, one.machine, one.reason)),
  interfaces: () => mesh.interfaces.filter((one) => page.matches(one.name, one.address ?? "", one.reason)),
};
page.found = found;

// ---------------------------------------------------------------- views

const RANKS = { silent: 0, slow: 1, well: 2 };
const HEALTH_RANKS = { lost: 0, down: 1, silent: 2, up: 3 };
const quiet = (is) => (is ? "quiet" : "");

function drawLine(topic, path) {
  const isNumber = topic.kind === "number", values = isNumber ? topic.values : topic.rates;
  const scale = isNumber ? {} : { low: 0, high: 1.15 * Math.max(.01, ...values.filter((value) => value > 0)) };
  path.setAttribute("class", isNumber ? "line" : "line of-rate");
  path.setAttribute("d", lineThrough(values, { width: 100, height: 20, ...scale }));
}

function topicColumns() {
  const columns = [
    { label: "Topic", text: (one) => one.name, value: (one) => one.name },
    { label: "Latest", text: valueOf, value: (one) => (one.kind === "number" ? one.value : valueOf(one)), className: "number latest", mood: (one) => (mesh.isLate(one) ? "late" : ""), width: "132px" },
    { label: "Last 2 min", className: "lines", width: "130px", value: (one) => one.rate, draw: drawLine },
    { label: "Age", text: (one) => ago(mesh.age(one)), value: (one) => mesh.age(one), mood: (one) => (mesh.isLate(one) ? "late" : "quiet"), className: "number c2", width: "72px" },
    { label: "Rate", text: (one) => often(one.rate), value: (one) => one.rate, className: mesh.self.values ? "number c2" : "number", width: "86px" },
    { label: "Volume", text: (one) => perSecond(one.volume), value: (one) => one.volume, className: "number c2", width: "92px" },
    { label: "Publisher", text: publisher, value: publisher, className: "c3", width: "16%" },
    { label: "Subscribers", text: readers, value: (one) => one.readers.length + one.others, mood: (one) => quiet(!(one.readers.length + one.others)), className: "c3", width: "16%" },
  ];
  return columns.filter((column) => column.label !== "Latest" || mesh.self.values);
}

const views = {
  map: { label: "Map", make: () => new MeshMap(page) },
  topics: { label: "Topics", make: () => new Table(page, {
    columns: topicColumns(), rows: found.topics, open: page.open, sort: topicColumns().findIndex((column) => column.label === "Volume"), down: true,
    none: "Nobody publishes anything yet.",
  }) },
  nodes: { label: "Nodes", make: () => new Table(page, {
    columns: [
      { label: "Name", text: (one) => one.name, value: (one) => one.name },
      { label: "State", text: (one) => stateOf(one, mesh.now), value: (one) => RANKS[lookOf(one)], mood: lookOf, width: "210px" },
      { label: "Machine", text: (one) => one.machine, value: (one) => one.machine, className: "c2", width: "110px" },
      { label: "Sends", text: (one) => perSecond(one.out), value: (one) => one.out, className: "number c2", width: "96px" },
      { label: "Receives", text: (one) => perSecond(one.in), value: (one) => one.in, className: "number c2", width: "96px" },
      { label: "Groups", text: (one) => one.groups.map(plain).join(", "), value: (one) => one.groups.join(), className: "c3", width: "15%" },
      { label: "Address", text: (one) => plain(one.endpoint), value: (one) => one.endpoint, className: "c3", width: "190px" },
    ],
    rows: found.nodes, open: page.open, sort: 1, none: "Nobody yet.",
  }) },
  services: { label: "Services", make: () => new Table(page, {
    columns: [
      { label: "Service", text: (one) => one.name, value: (one) => one.name },
      { label: "Offered by", text: (one) => names(mesh.known(one.by)), value: (one) => one.by.length, width: "34%" },
      { label: "Calls", text: (one) => often(one.calls), value: (one) => one.calls, className: "number", width: "86px" },
      { label: "Failed", text: (one) => often(one.failed), value: (one) => one.failed, mood: (one) => (one.failed ? "problem" : "quiet"), className: "number", width: "86px" },
      { label: "Answers in", text: (one) => (one.wait === null ? "–" : `${short(one.wait)} ms`), value: (one) => one.wait, className: "number c2", width: "100px" },
    ],
    rows: found.services, open: page.open, none: "Nobody offers a service.",
  }) },
  offers: { label: "Offers", make: () => new Table(page, {
    columns: [
      { label: "Name", text: (one) => one.name, value: (one) => one.name },
      { label: "Health", text: (one) => one.state, value: (one) => HEALTH_RANKS[one.state], mood: (one) => (one.state === "up" ? "well" : "problem"), width: "80px" },
      { label: "Address", text: (one) => one.address, value: (one) => one.address, width: "30%" },
      { label: "Machine", text: (one) => one.machine, value: (one) => one.machine, className: "c2", width: "16%" },
      { label: "Tags", text: (one) => one.tags.map(plain).join(", "), value: (one) => one.tags.join(), className: "c3", width: "24%" },
    ],
    rows: found.offers, sort: 1, none: "Nobody offers a port.",
  }) },
  events: { label: "Events", make: () => new Table(page, {
    columns: [
      { label: "Time", text: (one) => clock(one.time), value: (one) => one.time, className: "quiet", width: "88px" },
      { label: "What", text: wordOf, value: wordOf, mood: (one) => (one.event === "refused" ? "refused" : isTrouble(one) ? "silent" : ""), width: "120px" },
      { label: "Who", text: whoOf, value: whoOf },
      { label: "More", text: moreOf, value: moreOf, className: "c2", width: "40%" },
    ],
    rows: found.events, open: openNodeOf, sort: 0, down: true, none: "Nothing yet.",
  }) },
  refusals: { label: "Refusals", make: () => new Table(page, {
    columns: [
      { label: "From", text: (one) => plain(one.source), value: (one) => one.source },
      { label: "Why", text: (one) => plain(one.reason || " "), value: (one) => one.reason, mood: () => "refused", className: "why", width: "36%" },
      { label: "What", text: (one) => one.offence, value: (one) => one.offence, className: "c2", width: "14%" },
      { label: "Last", text: (one) => ago(mesh.now - one.last), value: (one) => mesh.now - one.last, className: "number c2", width: "86px" },
      { label: "Times", text: (one) => one.count.toLocaleString("en"), value: (one) => one.count, className: "number", width: "76px" },
    ],
    rows: found.refusals, open: openNodeOf, sort: 3, none: "Nothing was refused to anybody.",
  }) },
  interfaces: { label: "Interfaces", make: () => new Table(page, {
    columns: [
      { label: "Name", text: (one) => one.name, value: (one) => one.name, width: "20%" },
      { label: "Address", text: (one) => one.address || "–", value: (one) => one.address ?? "", className: "why", width: "30%" },
      { label: "Used", text: (one) => (one.used ? "yes" : "no"), value: (one) => Number(one.used), mood: (one) => (one.used ? "well" : "quiet"), width: "64px" },
      { label: "Why", text: (one) => one.reason, value: (one) => one.reason, className: "why" },
    ],
    rows: found.interfaces, sort: 2, down: true, none: "No network interface.",
  }) },
};

const detail = new Detail(page, element("detail"));
let current = null;

function show(name) {
  page.view = Object.hasOwn(views, name) ? name : "map";
  if (!mesh.tick) return;
  current?.close();
  current = views[page.view].make();
  element("view").replaceChildren(current.root);
  current.measure?.();
  if (detail.item) detail.arrange();
  else detail.rest();
  refresh();
  const tabs = element("views");
  tabs.scrollLeft = tabs.children[Object.keys(views).indexOf(page.view)].offsetLeft - tabs.offsetLeft - 80;
}

// ---------------------------------------------------------------- at a glance

const figures = {
  bytes: ["Traffic", perSecond],
  messages: ["Messages", (value) => (value === null ? "unknown" : value ? `${short(value)} /s` : "–")],
  lost: ["Lost", (value) => (value === null ? "unknown" : value ? `${short(value)} /s` : "none")],
};
for (const [name, [label]] of Object.entries(figures)) {
  element("figures").append(make("div", { id: `figure-${name}` }, make("dt", {}, label), make("dd", {}, make("span"), spark())));
}
for (const [name, { label }] of Object.entries(views)) {
  element("views").append(make("button", { onclick: () => { location.hash = name; } }, label, make("span", { className: "count" })));
}

function troubleOf(node) {
  if (node.state === "refused") return "refused";
  if (node.state === "well") return `loses ${short(node.lost)} /s`;
  return `${node.state} ${ago(mesh.now - node.heard)}`;
}

function showTroubles(troubled) {
  const room = innerWidth <= 700 ? ON_PHONES : MOST_TROUBLES, box = element("troubles");
  const key = troubled.map((node) => node.id + lookOf(node)).join() + room;
  if (box.key !== key) {
    box.key = key;
    box.replaceChildren(...troubled.slice(0, room).map((node) => {
      const parts = [make("span", { className: `mark ${lookOf(node)}` }), make("span", { className: "name" }, node.name), make("span", { className: "what" })];
      return Object.assign(make("button", { className: `trouble ${lookOf(node)}`, onclick: () => page.open(node) }, ...parts), { node });
    }));
    if (troubled.length > room) box.append(make("button", { className: "trouble more", onclick: () => { location.hash = "nodes"; } }, `${troubled.length - room} more`));
  }
  for (const one of box.children) if (one.node) say(one.lastChild, troubleOf(one.node));
}

function showVerdict(troubled) {
  const members = mesh.members, well = members.filter((node) => lookOf(node) === "well").length, verdict = element("verdict");
  element("light").className = `mark ${well < members.length ? "silent" : ""}`;
  const isAlone = members.length === 1;
  if (isAlone) say(verdict, "Nobody else is here yet");
  else say(verdict, well === members.length ? `All ${well} nodes are well` : `${well} of ${members.length} nodes are well`);
  const why = mesh.total.why_alone ? `${mesh.total.why_alone}. ` : "";
  const advice = `${why}Start a node of this mesh on another machine. If the two do not see each other, covey doctor says why.`;
  const open = "This mesh is open: anybody on this network can join and read.";
  const limit = `The certificate of ${plain(mesh.self.name)} lets it hear ${plain(mesh.self.hears)}: traffic of other topics is not counted here.`;
  const ending = members.filter((node) => node.ends).sort((a, b) => a.ends - b.ends);
  const ends = ending.slice(0, ON_PHONES).map((node) => `${node.name} in ${span(Math.max(0, node.ends - mesh.now))}`);
  const further = ending.length > ends.length ? ` and ${ending.length - ends.length} more` : "";
  const renewal = ends.length && `Certificates end soon: ${ends.join(", ")}${further}. covey authority renew makes new ones.`;
  const notes = [renewal, isAlone && advice, mesh.self.trust === "open" && open, mesh.self.hears !== "everything" && limit].filter(Boolean);
  say(element("note"), notes.join(" "));
  element("note").hidden = !notes.length;
  showTroubles(troubled);
}

function glance() {
  if (isAway) {
    say(element("verdict"), mesh.self ? `${plain(mesh.self.name)} does not answer. This is what it said last.` : "The agent does not answer.");
    element("light").className = "mark silent";
    return;
  }
  const troubled = mesh.nodes.filter((node) => lookOf(node) !== "well");
  showVerdict(troubled.sort((a, b) => (a.state === "refused") - (b.state === "refused") || a.name.localeCompare(b.name, "en")));
  for (const [name, [, text]] of Object.entries(figures)) {
    const [said, line] = element(`figure-${name}`).lastChild.children, values = mesh.history[name].slice(-Math.min(60, Math.max(15, mesh.tick)));
    say(said, text(mesh.total?.[name] ?? null));
    line.firstChild.setAttribute("d", lineThrough(values, { width: 100, height: 20, low: 0, high: 1.5 * Math.max(1, ...values.filter((value) => value > 0)) }));
    if (name === "lost") said.className = mesh.total?.lost ? "lossy" : "";
  }
  Object.keys(views).forEach((name, index) => {
    const button = element("views").children[index], count = name === "map" ? "" : found[name]().length;
    if (name === page.view) button.ariaCurrent = "page";
    else button.removeAttribute("aria-current");
    say(button.lastChild, String(count));
  });
}

function refresh() {
  if (!mesh.tick) return;
  attempt(glance);
  current?.update();
}

// ---------------------------------------------------------------- the agent tells what changes

let stream = null, isAway = false, isPaused = false;

function take({ data }) {
  const changes = JSON.parse(data);
  setAway(false);
  if (changes.self) {
    if (mesh.self && mesh.self.uuid !== changes.self.uuid) location.reload(); // another agent, perhaps with another page
    mesh.begin(changes.self);
    const trust = mesh.self.trust === "open" ? "the open" : `the ${mesh.self.trust}`;
    document.title = `${plain(mesh.self.name)} · covey`;
    say(element("self"), plain(mesh.self.name));
    say(element("where"), `in ${trust} mesh ${plain(mesh.self.mesh)}`);
    return;
  }
  const isFirst = !mesh.tick;
  mesh.take(changes);
  attempt(() => (isFirst ? show(location.hash.slice(1)) : refresh()));
  attempt(() => detail.update());
}

function setAway(isSo) {
  if (isAway === isSo) return;
  isAway = isSo;
  document.body.classList.toggle("away", isSo);
  if (isSo) glance();
}

/** Listen while somebody may look, and only then: a hidden page costs the mesh nothing. */
function listen() {
  const isWanted = !isPaused && !document.hidden;
  if (isWanted === Boolean(stream)) return;
  stream?.close();
  stream = isWanted ? new EventSource("changes") : null;
  if (stream) Object.assign(stream, { onmessage: take, onerror: lose });
  detail.listen();
}

/** The browser connects again by itself, but not after it was refused. */
function lose({ target }) {
  setAway(true);
  if (target !== stream || target.readyState !== EventSource.CLOSED) return;
  stream = null;
  setTimeout(listen, RETRY);
}

element("search").addEventListener("input", (event) => page.search(event.target.value));
element("pause").addEventListener("click", (event) => {
  isPaused = !isPaused;
  event.target.classList.toggle("on", isPaused);
  say(event.target, isPaused ? "Resume" : "Pause");
  listen();
});
addEventListener("hashchange", () => show(location.hash.slice(1)));
document.addEventListener("visibilitychange", listen);
addEventListener("keydown", (event) => {
  if (event.key === "/" && !event.target.matches("input")) {
    event.preventDefault();
    element("search").focus();
  }
  if (event.key !== "Escape") return;
  if (event.target.matches("input")) page.search("");
  else if (detail.item) detail.close();
});
listen();
