// Elements and number formats. Strings only ever become text nodes.

export const byId = (id) => document.getElementById(id);

const present = (children) => children.flat(Infinity).filter((child) => child !== false && child != null);

/** `selector` is a tag with optional classes, as in "span.badge.good". Skips false and null children. */
export function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  element.append(...present(children));
  return element;
}

export function styled(selector, style) {
  const element = el(selector);
  Object.assign(element.style, style);
  return element;
}

/** Replaces only the nodes that differ, so that a refresh keeps focus, selection and scroll position. */
export function show(id, ...children) {
  const [parent, focused] = [byId(id), document.activeElement];
  const href = parent.contains(focused) && focused.getAttribute("href");
  patch(parent, el("div", children));
  // A link that has changed its row is a new element.
  if (href && !focused.isConnected) {
    [...parent.querySelectorAll("a")].find((link) => link.getAttribute("href") === href)?.focus({ preventScroll: true });
  }
}

function patch(current, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, index) => {
    const old = current.childNodes[index];
    if (!old) current.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) patch(old, child);
    else old.replaceWith(child);
  });
  while (current.childNodes.length > children.length) current.lastChild.remove();
}

export function table(headings, rows) {
  const cell = (content) => (content instanceof HTMLTableCellElement ? content : el("td", content));
  return el("table",
    el("thead", el("tr", headings.map((heading) => el("th", heading)))),
    el("tbody", rows.map((row) => el("tr", row.map(cell)))));
}

/** Bars for rows of [label, fraction, color]. */
export function shares(rows) {
  return el("div.shares", rows.map(([label, fraction, background]) => [
    el("span", label),
    el("div.bar", styled("div", { width: percent(fraction), background })),
    el("span", percent(fraction)),
  ]));
}

/** How much of a limit is used. */
export function meter(fraction) {
  const background = `var(--${fraction >= 0.95 ? "bad" : fraction >= 0.75 ? "warn" : "muted"})`;
  return el("div.bar", styled("div", { width: percent(fraction), background }));
}

/** Adds a capital and a full stop, and shows `quoted` parts as code. */
export function sentence(text) {
  const whole = text.charAt(0).toUpperCase() + text.slice(1) + (text.endsWith(".") ? "" : ".");
  return whole.split(/`([^`]+)`/).map((part, index) => (index % 2 ? el("code", part) : part));
}

export const badge = (tone, ...text) => el(`span.badge.${tone}`, text);
export const note = (...text) => el("p.muted", text);
export const link = (href, text) => Object.assign(el("a", text), { href });
export const shardLink = (id) => (id ? link(`#shard=${id}`, `Shard ${id}`) : "Placement group");
export const keyRange = ({ start, end, keyspace, name }) =>
  keyspace ? `keyspace ${keyspace}` : name ?? `${start || "(first key)"} – ${end || "(last key)"}`;

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
export const amount = (number) => compact.format(Math.round(number * 10) / 10 || 0);
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
export const percent = (fraction) => `${Math.round(100 * fraction) || 0}%`;
export const sum = (items, field) => items.reduce((total, item) => total + item[field], 0);
export const clock = (ms) => new Date(ms).toLocaleString([], { dateStyle: "short", timeStyle: "medium" });

function scaled(number, units) {
  const [size, unit] = units.find(([size]) => Math.abs(number) >= size) ?? units.at(-1);
  return `${Number((number / size).toFixed(Math.abs(number / size) < 10 ? 1 : 0))} ${unit}`;
}

export const duration = (micros) =>
  scaled(micros, [[36e8, "h"], [6e7, "min"], [1e6, "s"], [1e3, "ms"], [1, "µs"]]);
export const bytes = (size) =>
  scaled(size, [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"], [1, "B"]]);
