// Beside the view: a node, a topic or a service; nothing open, what is busiest.

import { stateOf } from "./mesh.js";
import { topicPlot } from "./plot.js";
import { ago, figure, make, often, perSecond, plain, say, short } from "./text.js";

const MOST_BUSY = 7, LISTED = 6, PEOPLE = 40;
const REFRESH = 5; // seconds between two orders of a list

export const valueOf = (topic) => {
  if (topic.kind === "number") return `${figure(topic.value)} ${plain(topic.unit || " ")}`.trim();
  return topic.kind ? plain(topic.text || " ") : "–";
};

/** Return both ends of a link; where there is little room, each is shortened. */
const between = ({ from, to }) => make("span", { className: "pair" }, make("span", { className: "name" }, from.name), "→", make("span", { className: "name" }, to.name));

function facts(entries) {
  const list = make("dl", { className: "facts" }), said = {};
  for (const [label, content] of entries) {
    said[label] = make("dd", {}, content);
    list.append(make("dt", {}, label), said[label]);
  }
  return [list, said];
}

export class Detail {
  constructor(page, root) {
    Object.assign(this, { page, root, mesh: page.mesh, item: null, stream: null, show: null });
    this.update = () => {};
  }

  open(item) {
    if (!this.item) this.back = document.activeElement;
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
    this.rest();
    this.page.refresh();
    this.page.point();
    if (this.back?.isConnected) this.back.focus({ preventScroll: true });
  }

  /** Have the agent tell the newest value of the open topic, as long as somebody may look. */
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

  /** Call `update` at once, then every few seconds, but never while somebody points or types there. */
  seldom(root, update) {
    let last = -Infinity;
    return () => {
      if (this.mesh.tick - last < REFRESH && last <= this.mesh.tick) return;
      if (last > 0 && root.matches(":hover, :focus-within")) return;
      last = this.mesh.tick;
      update();
    };
  }

  /** Show what is busiest while nothing is open. */
  rest() {
    const { root, mesh, page } = this;
    this.update = page.view !== "map" ? () => {} : this.seldom(root, () => {
      const links = mesh.links.filter((link) => link.rate && page.matches(link.from.name, link.to.name)).sort((a, b) => b.rate - a.rate);
      const topics = page.found.topics().filter((topic) => topic.volume).sort((a, b) => b.volume - a.volume);
      if (!links.length && !topics.length) {
        root.replaceChildren(make("p", { className: "faint" }, page.words.length ? "Nothing flows that matches the search." : "Nothing flows yet."));
        return;
      }
      const list = (title, rows) => (rows.length ? [make("h2", {}, title), this.bars(rows.slice(0, MOST_BUSY))] : []);
      root.replaceChildren(
        ...list("Busiest links", links.map((link) => [between(link), link.rate, link.from])),
        ...list("Busiest topics", topics.map((topic) => [topic.name, topic.volume, topic])));
    });
    this.arrange();
    this.update();
  }

  bars(rows) {
    const most = Math.max(1, ...rows.map(([, rate]) => rate));
    return make("ul", { className: "bars" }, ...rows.map(([label, rate, item]) => {
      const bar = make("i");
      bar.style.width = `${(100 * rate) / most}%`;
      return make("li", {}, make("button", { onclick: () => this.open(item) }, make("span", { className: "name" }, label), make("span", {}, perSecond(rate)), bar));
    }));
  }

  people(nodes) {
    const shown = nodes.slice(0, PEOPLE).map((node) => this.link(node));
    return make("div", { className: "people" }, ...shown, ...(nodes.length > PEOPLE ? [`and ${nodes.length - PEOPLE} more`] : []));
  }

  link(node) {
    return node ? make("button", { className: "name", onclick: () => this.open(node) }, node.name) : "unknown";
  }

  // -- of each kind: the elements, and what brings them up to date

  node(node) {
    const about = [["State", ""], ["Machine", node.machine], ["Address", plain(node.endpoint)]];
    if (node.state !== "refused") about.push(["Groups", ""], ["Services", ""], ["Sends", ""], ["Receives", ""], ["Id", node.uuid]);
    const [list, said] = facts(about), more = make("div"), { mesh } = this;
    const refresh = this.seldom(more, () => more.replaceChildren(...this.about(node)));
    return [[list, more], () => {
      say(said.State, stateOf(node, mesh.now));
      if (node.state !== "refused") {
        say(said.Groups, node.groups.map(plain).join(", ") || "–");
        say(said.Services, node.services.map(plain).join(", ") || "–");
        say(said.Sends, perSecond(node.out));
        say(said.Receives, perSecond(node.in));
      }
      refresh();
    }];
  }

  about(node) {
    const { mesh } = this, advice = (text) => [make("h3", {}, "What to do"), make("p", {}, text)];
    if (node.state === "refused") {
      const isOld = /expired|ran out/.test(node.reason);
      return advice(isOld ? "Renew its certificate, or turn the device off." : "If it belongs to you, give it what this mesh demands: its secret, or a certificate. If not, look for who runs it.");
    }
    const own = mesh.topicsOf(node).sort((a, b) => b.volume - a.volume);
    const publishes = own.length ? [make("h3", {}, `Publishes ${own.length} topics`), this.bars(own.slice(0, LISTED).map((topic) => [topic.name, topic.volume, topic]))] : [];
    if (node.state !== "well") {
      const waiting = [...mesh.waitingFor(node)];
      const who = waiting.length ? [make("h3", {}, `${waiting.length} nodes wait for its ${own.length} topics`), this.people(waiting)] : [];
      return [...advice("See whether its machine is on and its program runs. There, covey doctor says what is wrong with the network."), ...who];
    }
    const partners = [...mesh.partnersOf(node)].sort(([, a], [, b]) => b - a);
    const talks = partners.length ? [make("h3", {}, `Talks to ${partners.length}, most with`), this.bars(partners.slice(0, LISTED).map(([other, rate]) => [other.name, rate, other]))] : [];
    const slow = node.lost ? advice("It reads more slowly than others write. Let it subscribe to less, or give its machine less to do.") : [];
    const ending = node.ends ? advice(`Its certificate ends soon. Where the authority is, run covey authority renew ${node.name}.`) : [];
    return [...ending, ...slow, ...talks, ...publishes];
  }

  service(service) {
    const { mesh } = this, [list, said] = facts([["Calls", ""], ["Failed", ""], ["Answers in", ""]]), by = make("div");
    const refresh = this.seldom(by, () => by.replaceChildren(make("h3", {}, `Offered by ${service.by.length}`), this.people(mesh.known(service.by))));
    return [[list, by], () => {
      say(said.Calls, often(service.calls));
      say(said.Failed, service.failed === 0 ? "none" : often(service.failed));
      say(said["Answers in"], service.wait === null ? "–" : `${short(service.wait)} ms, half of them`);
      refresh();
    }];
  }

  topic(topic) {
    const { mesh } = this, value = make("p"), plot = topicPlot(mesh, topic);
    const [list, said] = facts([["Publisher", this.link(mesh.publisher(topic))], ["Rate", ""], ["Volume", ""], ["Multicast", ""], ["Age", ""]]);
    const readers = make("div"), refresh = this.seldom(readers, () => {
      const count = topic.readers.length + topic.others;
      const others = topic.others ? [make("p", { className: "faint" }, `${topic.others} that do not say who they are`)] : [];
      const nobody = make("p", {}, "Nobody. It is not sent anywhere.");
      readers.replaceChildren(make("h3", {}, `Subscribers ${count || ""}`), ...(count ? [this.people(mesh.readers(topic)), ...others] : [nobody]));
    });
    if (mesh.self.values) this.show = plot.show;
    return [[value, plot.root, list, readers], () => {
      value.hidden = !topic.kind || topic.kind === "text";
      value.className = topic.kind === "number" ? "big" : "faint";
      say(value, valueOf(topic));
      plot.update();
      say(said.Rate, often(topic.rate));
      say(said.Volume, perSecond(topic.volume));
      say(said.Multicast, topic.multicast ? `to ${topic.multicast} of ${topic.readers.length + topic.others} subscribers` : "not used");
      say(said.Age, ago(mesh.age(topic)) + (mesh.isLate(topic) ? ", late" : ""));
      refresh();
    }];
  }
}
