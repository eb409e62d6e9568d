// The selected topic: a live plot of its value or its rate, or its latest array, image or text.

import { HISTORY } from "./mesh.js";
import { lineThrough } from "./table.js";
import { formatAge, formatNumber, make, makeSvg, sanitizeText, setText } from "./text.js";

const WIDTH = 300, HEIGHT = 150, LEFT = 44, BOTTOM = 18, TOP = 6;
const ELEMENTS = {
  b: { 1: Int8Array }, B: { 1: Uint8Array }, u: { 1: Uint8Array, 2: Uint16Array, 4: Uint32Array, 8: BigUint64Array },
  i: { 1: Int8Array, 2: Int16Array, 4: Int32Array, 8: BigInt64Array }, f: { 4: Float32Array, 8: Float64Array },
};
ELEMENTS.b[1] = Uint8Array; // booleans

/** Return the elements of an array as numbers; null for strings, times and big-endian data. */
function elements({ dtype, elements: encoded, values }) {
  if (values) return Float64Array.from(values);
  const kind = ELEMENTS[dtype[1]]?.[dtype.slice(2)];
  if (!kind || dtype[0] === ">") return null;
  const bytes = Uint8Array.from(atob(encoded), (letter) => letter.charCodeAt(0));
  const found = new kind(bytes.buffer, 0, Math.floor(bytes.length / kind.BYTES_PER_ELEMENT));
  return dtype === "|u1" ? found : Float64Array.from(found, Number);
}

/** Return a plot with a grid and a readout of the value under the pointer. */
function plot(label) {
  const svg = makeSvg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img" });
  const line = makeSvg("path", { class: "line" });
  const cross = makeSvg("line", { class: "cross", y1: 4, y2: HEIGHT - BOTTOM, visibility: "hidden" });
  const levels = [0, 1, 2].map((step) => {
    const y = TOP + ((HEIGHT - BOTTOM - 8) * step) / 2, text = makeSvg("text", { x: LEFT - 6, y: y + 4, "text-anchor": "end" });
    svg.append(makeSvg("line", { x1: LEFT, x2: WIDTH, y1: y, y2: y }), text);
    return text;
  });
  const begin = makeSvg("text", { x: LEFT, y: HEIGHT - 2 }), end = makeSvg("text", { x: WIDTH, y: HEIGHT - 2, "text-anchor": "end" });
  svg.append(makeSvg("g", { transform: `translate(${LEFT} ${TOP})` }, line), cross, begin, end);
  const readout = make("p", { className: "faint" });
  let at = null, shown = { values: [], describe: () => "", title: "" };
  const updateReadout = () => {
    cross.setAttribute("visibility", at === null ? "hidden" : "visible");
    if (at === null || !shown.values.length) {
      setText(readout, shown.title);
      return;
    }
    const index = Math.round(at * (shown.values.length - 1)), x = LEFT + at * (WIDTH - LEFT);
    cross.setAttribute("x1", x);
    cross.setAttribute("x2", x);
    setText(readout, shown.describe(index, shown.values[index]));
  };
  svg.addEventListener("pointermove", (event) => {
    const box = svg.getBoundingClientRect(), x = ((event.clientX - box.left) / box.width) * WIDTH;
    at = Math.min(1, Math.max(0, (x - LEFT) / (WIDTH - LEFT)));
    updateReadout();
  });
  svg.addEventListener("pointerleave", () => {
    at = null;
    updateReadout();
  });
  const draw = (next) => {
    shown = next;
    const known = next.values.filter(Number.isFinite);
    let low = known.length ? Math.min(...known) : 0, high = known.length ? Math.max(...known) : 1;
    if (next.fromZero) low = 0;
    const padding = (high - low) * .08 || Math.abs(high) * .01 || 1;
    high += padding;
    if (!next.fromZero) low -= padding;
    line.setAttribute("d", lineThrough(next.values, { width: WIDTH - LEFT, height: HEIGHT - BOTTOM - 8, low, high }));
    const digits = Math.min(6, Math.max(0, 1 - Math.floor(Math.log10(high - low))));
    const format = (value) => (Math.abs(value) >= 1e5 ? value.toExponential(1) : value.toFixed(digits));
    [high, (high + low) / 2, low].forEach((value, index) => setText(levels[index], format(value)));
    setText(begin, next.begin);
    setText(end, next.end);
    svg.setAttribute("aria-label", `${label}: ${next.title}, between ${format(low)} and ${format(high)}`);
    updateReadout();
  };
  return { root: make("div", {}, svg, readout), draw };
}

/** Paint an array as a greyscale or colour image. Values other than bytes are scaled from minimum to maximum. */
function paint(canvas, { shape }, values) {
  const [height, width, colours = 1] = shape, context = canvas.getContext("2d");
  canvas.width = width;
  canvas.height = height;
  const imageData = context.createImageData(width, height);
  let low = 0, span = 255;
  if (!(values instanceof Uint8Array)) {
    let high = -Infinity;
    low = Infinity;
    for (const value of values) {
      low = Math.min(low, value);
      high = Math.max(high, value);
    }
    span = high - low || 1;
  }
  for (let pixel = 0; pixel < width * height; pixel++) {
    for (let colour = 0; colour < 4; colour++) {
      const value = colour < colours ? values[pixel * colours + colour] : values[pixel * colours];
      imageData.data[4 * pixel + colour] = colour === 3 && colours < 4 ? 255 : ((value - low) / span) * 255;
    }
  }
  context.putImageData(imageData, 0, 0);
}

/** Return a topic's view: its element, a function to redraw it each second, and one that receives the latest value. */
export function topicPlot(mesh, topic) {
  const { root, draw } = plot(topic.name), box = make("div", { className: "plot" }, root);
  let newest = null;
  const secondsAgo = (index) => HISTORY - 1 - index;
  const update = () => {
    if (newest) return;
    const isNumber = topic.kind === "number", values = isNumber ? topic.values : topic.rates;
    const unit = isNumber ? topic.unit : "/s";
    draw({
      values, title: isNumber ? "Value" : "Messages per second", begin: "2 min ago", end: "now", fromZero: !isNumber,
      describe: (index, value) => `${Number.isNaN(value) ? "unknown" : `${formatNumber(value)} ${unit}`}, ${formatAge(secondsAgo(index))}${secondsAgo(index) < 2 ? "" : " ago"}`,
    });
  };
  const show = (content) => {
    newest = null;
    if (content.kind === "image" && content.image) {
      const image = make("img", { src: `data:${content.type};base64,${content.image}`, alt: `Latest image of ${topic.name}` });
      newest = image;
      box.replaceChildren(image);
    } else if (content.elements || content.values) {
      const values = elements(content);
      if (!values) return;
      newest = content;
      if (content.kind === "image") {
        const canvas = make("canvas", { role: "img", ariaLabel: `Latest image of ${topic.name}` });
        paint(canvas, content, values);
        box.replaceChildren(canvas);
      } else {
        if (!root.isConnected) box.replaceChildren(root);
        const last = values.length - 1;
        draw({ values, title: "Latest array", begin: "0", end: String(last), describe: (index, value) => `[${index}] ${formatNumber(value)}` });
      }
    } else if (content.kind === "text") {
      newest = content;
      box.replaceChildren(make("pre", { tabIndex: 0 }, sanitizeText(content.text)));
    } else {
      if (!root.isConnected) box.replaceChildren(root);
      update();
    }
  };
  return { root: box, update, show };
}
