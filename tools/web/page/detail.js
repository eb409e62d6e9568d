// The side panel: details of the selected node, topic or service, or else the busiest links and topics.

import { stateOf } from "./mesh.js";
import { topicPlot } from "./plot.js";
import { formatAge, formatByteRate, formatFrequency, formatNumber, formatShort, make, sanitizeLine, setText } from "./text.js";

const MAX_BUSIEST = 7, MAX_LISTED = 6, MAX_NODE_LINKS = 40;
const LIST_INTERVAL = 5; // seconds between rebuilds of a list

export const valueOf = (topic) => {
  if (topic.kind === "number") return `${formatNumber(topic.value)} ${sanitizeLine(topic.unit || " ")}`.trim();
  return topic.kind ? sanitizeLine(topic.text || " ") : "–";
};

/** Return a label with both ends of a link; each name is truncated separately if space is short. */
const linkLabel = ({ from, to }) => make("span", { className: "pair" }, make("span", { className: "name" }, from.name), "→", make("span", { className: "name" }, to.name));

function facts(entries) {
  const list = make("dl", { className: "facts" }), fields = {};
  for (const [label, content] of entries) {
    fields[label] = make("dd", {}, content);
    list.append(make("dt", {}, label), fields[label]);
  }
  return [list, fields];
}

export class Detail {
  constructor(page, root) {
    Object.assign(this, { page, root, mesh: page.mesh, item: null, stream: null, show: null });
    this.update = () => {};
  }

  open(item) {
    if (!this.item) this.previousFocus = document.activeElement;
    this.item = item;
    this.show = null;
    const builders = { nodes: this.node, refused: this.node, topics: this.topic, services: this.service };
    const [parts, update] = builders[item.table].call(this, item);
    const title = make("h2", { tabIndex: -1 }, item.name);
    const close = make("button", { className: "close", ariaLabel: "Close details", onclick: () => this.close() }, "×");
    this.root.replaceChildren(make("header", {}, title, close), ...parts);
    this.update = update;
    this.listen();
    this.root.scrollTop = 0;
    this.arrange();
    update();
    this.page.refresh();
    this.page.point();
    title.focus({ preventScroll: true });
  }

  close() {
    this.item = this.show = null;
    this.listen();
    this.showBusiest();
    this.page.refresh();
    this.page.point();
    if (this.previousFocus?.isConnected) this.previousFocus.focus({ preventScroll: true });
  }

  /** Stream the latest value of the selected topic from the agent, while the page is visible and not paused. */
  listen() {
    this.stream?.close();
    this.stream = null;
    if (!this.show || !this.page.isListening()) return;
    this.stream = new EventSource(`topic?id=${this.item.id}`);
    this.stream.onmessage = ({ data }) => this.show?.(JSON.parse(data));
  }

  arrange() {
    const isShown = Boolean(this.item) || this.page.view === "map";
    this.root.hidden = !isShown;
    this.root.classList.toggle("opened", Boolean(this.item));
    document.getElementById("stage").classList.toggle("with-detail", isShown);
  }

  /** Wrap `update` so that it runs at most every few seconds, and never while `root` is hovered or focused. */
  throttled(root, update) {
    let last = -Infinity;
    return () => {
      if (this.mesh.tick - last < LIST_INTERVAL && last <= this.mesh.tick) return;
      if (last > 0 && root.matches(":hover, :focus-within")) return;
      last = this.mesh.tick;
      update();
    };
  }

  /** Show the busiest links and topics while nothing is selected. */
  showBusiest() {
    const { root, mesh, page } = this;
    this.update = page.view !== "map" ? () => {} : this.throttled(root, () => {
      const links = mesh.links.filter((link) => link.rate && page.matches(link.from.name, link.to.name)).sort((a, b) => b.rate - a.rate);
      const topics = page.found.topics().filter((topic) => topic.volume).sort((a, b) => b.volume - a.volume);
      if (!links.length && !topics.length) {
        root.replaceChildren(make("p", { className: "faint" }, page.words.length ? "No traffic matches the search." : "No traffic yet."));
        return;
      }
      const list = (title, rows) => (rows.length ? [make("h2", {}, title), this.bars(rows.slice(0, MAX_BUSIEST))] : []);
      root.replaceChildren(
        ...list("Busiest links", links.map((link) => [linkLabel(link), link.rate, link.from])),
        ...list("Busiest topics", topics.map((topic) => [topic.name, topic.volume, topic])));
    });
    this.arrange();
    this.update();
  }

  bars(rows) {
    const maxRate = Math.max(1, ...rows.map(([, rate]) => rate));
    return make("ul", { className: "bars" }, ...rows.map(([label, rate, item]) => {
      const bar = make("i");
      bar.style.width = `${(100 * rate) / maxRate}%`;
      return make("li", {}, make("button", { onclick: () => this.open(item) }, make("span", { className: "name" }, label), make("span", {}, formatByteRate(rate)), bar));
    }));
  }

  nodeList(nodes) {
    const shown = nodes.slice(0, MAX_NODE_LINKS).map((node) => this.link(node));
    return make("div", { className: "people" }, ...shown, ...(nodes.length > MAX_NODE_LINKS ? [`and ${nodes.length - MAX_NODE_LINKS} more`] : []));
  }

  link(node) {
    return node ? make("button", { className: "name", onclick: () => this.open(node) }, node.name) : "unknown";
  }

  // -- builders for each kind of item; each returns its elements and a function that updates them

  node(node) {
    const about = [["State", ""], ["Machine", node.machine], ["Address", sanitizeLine(node.endpoint)]];
    if (node.state !== "refused") about.push(["Groups", ""], ["Services", ""], ["Sends", ""], ["Receives", ""], ["Version", sanitizeLine(node.version)], ["Id", node.uuid]);
    const [list, fields] = facts(about), more = make("div"), { mesh } = this;
    const refresh = this.throttled(more, () => more.replaceChildren(...this.about(node)));
    return [[list, more], () => {
      setText(fields.State, stateOf(node, mesh.now));
      if (node.state !== "refused") {
        setText(fields.Groups, node.groups.map(sanitizeLine).join(", ") || "–");
        setText(fields.Services, node.services.map(sanitizeLine).join(", ") || "–");
        setText(fields.Sends, formatByteRate(node.out));
        setText(fields.Receives, formatByteRate(node.in));
      }
      refresh();
    }];
  }

  about(node) {
    const { mesh } = this, advice = (text) => [make("h3", {}, "What to do"), make("p", {}, text)];
    if (node.state === "refused") {
      const hasExpired = /expired|ran out/.test(node.reason);
      return advice(hasExpired ? "Renew its certificate, or turn the device off." : "If it is yours, give it this mesh's secret or a certificate. If not, find out who runs it.");
    }
    const own = mesh.topicsOf(node).sort((a, b) => b.volume - a.volume);
    const publishes = own.length ? [make("h3", {}, `Published topics (${own.length})`), this.bars(own.slice(0, MAX_LISTED).map((topic) => [topic.name, topic.volume, topic]))] : [];
    if (node.state !== "well") {
      const waiting = [...mesh.waitingFor(node)];
      const who = waiting.length ? [make("h3", {}, `${waiting.length} nodes are waiting for its ${own.length} topics`), this.nodeList(waiting)] : [];
      return [...advice("Check that its machine is on and its program is running. To check the network, run covey doctor there."), ...who];
    }
    const partners = [...mesh.partnersOf(node)].sort(([, a], [, b]) => b - a);
    const talks = partners.length ? [make("h3", {}, `Peers (${partners.length})`), this.bars(partners.slice(0, MAX_LISTED).map(([other, rate]) => [other.name, rate, other]))] : [];
    const slow = node.lost ? advice("It cannot keep up with its publishers. Subscribe to fewer topics, or reduce the load on its machine.") : [];
    const expiring = node.ends ? advice(`Its certificate expires soon. On the authority's machine, run covey authority renew ${node.name}.`) : [];
    return [...expiring, ...slow, ...talks, ...publishes];
  }

  service(service) {
    const { mesh } = this, [list, fields] = facts([["Calls", ""], ["Failed", ""], ["Latency", ""]]), by = make("div");
    const refresh = this.throttled(by, () => by.replaceChildren(make("h3", {}, `Offered by ${service.by.length}`), this.nodeList(mesh.known(service.by))));
    return [[list, by], () => {
      setText(fields.Calls, formatFrequency(service.calls));
      setText(fields.Failed, service.failed === 0 ? "none" : formatFrequency(service.failed));
      setText(fields.Latency, service.wait === null ? "–" : `${formatShort(service.wait)} ms (median)`);
      refresh();
    }];
  }

  topic(topic) {
    const { mesh } = this, value = make("p"), plot = topicPlot(mesh, topic);
    const [list, fields] = facts([["Publisher", this.link(mesh.publisher(topic))], ["Rate", ""], ["Volume", ""], ["Multicast", ""], ["Age", ""]]);
    const readers = make("div"), refresh = this.throttled(readers, () => {
      const count = topic.readers.length + topic.others;
      const others = topic.others ? [make("p", { className: "faint" }, `${topic.others} unidentified`)] : [];
      const nobody = make("p", {}, "Nobody. It is not sent anywhere.");
      readers.replaceChildren(make("h3", {}, `Subscribers ${count || ""}`), ...(count ? [this.nodeList(mesh.readers(topic)), ...others] : [nobody]));
    });
    if (mesh.self.values) this.show = plot.show;
    return [[value, plot.root, list, readers], () => {
      value.hidden = !topic.kind || topic.kind === "text";
      value.className = topic.kind === "number" ? "big" : "faint";
      setText(value, valueOf(topic));
      plot.update();
      setText(fields.Rate, formatFrequency(topic.rate));
      setText(fields.Volume, formatByteRate(topic.volume));
      setText(fields.Multicast, topic.multicast ? `to ${topic.multicast} of ${topic.readers.length + topic.others} subscribers` : "not used");
      setText(fields.Age, formatAge(mesh.age(topic)) + (mesh.isLate(topic) ? ", late" : ""));
      refresh();
    }];
  }
}
