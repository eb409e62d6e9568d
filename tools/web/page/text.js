// Helpers that create DOM elements, and format text and numbers for display.

/** Create an HTML element. Strings are inserted as text: `append` and `textContent` never parse markup. */
export function make(tag, properties = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
}

/** Create an SVG element. */
export function makeSvg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Set the text of an element if it changed. */
export function setText(element, text) {
  if (element.lastText !== text) element.textContent = element.lastText = text;
}

/** Run `work` and report any error, so that one bad row does not break the others. */
export function attempt(work) {
  try {
    return work();
  } catch (error) {
    reportError(error);
    return undefined;
  }
}

// Invisible characters and bidirectional overrides must not hide or forge a name.
const INVISIBLE = /(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Co}\p{Cs}]/u;
// A joiner or non-joiner has a visible effect after an emoji, and in Arabic and Indic scripts. So have the tags of a flag.
const SHAPING = /[\p{Extended_Pictographic}\p{Emoji_Modifier}\ufe0f\u0620-\u06d5\u0900-\u0dff][\u200c\u200d]|\u{1f3f4}[\u{e0061}-\u{e007a}]{5}\u{e007f}/u;
const SHAPING_OR_INVISIBLE = new RegExp(`(${SHAPING.source})|${INVISIBLE.source}`, "gu");

/** Return untrusted text with each invisible character replaced by U+FFFD. */
export const sanitize = (text) => text.replace(SHAPING_OR_INVISIBLE, (_, shaping) => shaping ?? "\ufffd");

/** Like `sanitize`, but also replace newlines and tabs. */
export const sanitizeLine = (text) => sanitize(text).replace(/[\n\t]/g, "\ufffd") || "(no name)";

/** Like `sanitize`, for a published text, in which line ends of any system are ordinary. */
export const sanitizeText = (text) => sanitize(text.replace(/\r\n?/g, "\n"));

/** Return a published text on one line, with symbols for its tabs and its inner line ends. */
export const sanitizeValue = (text) => sanitizeText(text).replace(/\n+$/, "").replaceAll("\n", " ↵ ").replaceAll("\t", " ⇥ ");

export function formatShort(number) {
  if (number >= 99.5) return Math.round(number).toLocaleString("en");
  return number.toFixed(number >= 9.95 ? 0 : 1);
}

const isUnknown = (number) => number === null || number === undefined;

/** Format a byte rate. A node that does not report one is shown as unknown, not as idle. */
export function formatByteRate(bytes) {
  if (isUnknown(bytes)) return "unknown";
  if (bytes >= 1e9) return `${formatShort(bytes / 1e9)} GB/s`;
  if (bytes >= 1e6) return `${formatShort(bytes / 1e6)} MB/s`;
  if (bytes >= 1e3) return `${formatShort(bytes / 1e3)} kB/s`;
  return bytes >= .5 ? `${Math.round(bytes)} B/s` : "–";
}

export function formatFrequency(rate) {
  if (isUnknown(rate)) return "unknown";
  if (rate <= 0) return "–";
  if (rate < .0167) return `${formatShort(rate * 3600)} /h`;
  return rate < .5 ? `${formatShort(rate * 60)} /min` : `${formatShort(rate)} /s`;
}

export function formatDuration(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 2 * 86400 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

export const formatAge = (seconds) => (seconds < 1.5 ? "now" : formatDuration(seconds));

export const formatDelay = (seconds) => (seconds < 10 ? `${seconds.toFixed(1)} s` : formatDuration(seconds));

export const formatTime = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

/** Compare strings in natural order: `node-2` comes before `node-10`. */
export const naturalOrder = new Intl.Collator("en", { numeric: true }).compare;

/** Format a number with a precision that suits its magnitude. */
export function formatNumber(value) {
  const size = Math.abs(value);
  if (Number.isInteger(value) && size < 1e15) return value.toLocaleString("en");
  if (size >= 1e15 || size < 1e-3) return value.toExponential(2);
  return value.toLocaleString("en", { maximumFractionDigits: size < 1 ? 4 : size < 100 ? 2 : 1 });
}
