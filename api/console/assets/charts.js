// Measured request rate and latency over time.

import { amount, duration, el, show, styled } from "./dom.js";

export const COLORS = { blue: "#2f7ed8", orange: "#e07b1a", green: "#17a589", purple: "#9b59d0", gray: "#8b95a5" };

export function showCharts({ requests, step_s }) {
  const line = (name, color, field) => ({ name, color, values: requests.map((point) => point?.[field] ?? null) });
  show("requests",
    chart("Requests per second", [line("all hosts", COLORS.blue, "rate")], amount, step_s),
    chart("Latency with forwarding", [line("mean", COLORS.blue, "mean_micros"), line("p99", COLORS.orange, "p99_micros")],
      duration, step_s));
}

function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** The next round number whose half is round too. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 10].find((factor) => factor * power >= value);
}

export function chart(title, lines, format, step_s) {
  const columns = lines[0].values.length;
  const top = ceiling(Math.max(1, ...lines.flatMap((line) => line.values)));
  const text = ({ name, values }, x) => `${name} ${values[x] === null ? "–" : format(values[x])}`;
  // The newest column may not be measured yet.
  const latest = columns - (lines.every(({ values }) => values.at(-1) === null) ? 2 : 1);
  const age = (x) => `${duration((columns - x) * step_s * 1e6)} ago`;
  // A line is interrupted where nothing was measured. "h0" draws a single point.
  const path = ({ color, values }) => svg("path", {
    stroke: color,
    d: values.map((value, x) =>
      value === null ? "" : `${values[x - 1] == null ? "M" : "L"}${x + 0.5} ${1 - value / top}h0`).join(""),
  });
  const tooltip = (_, x) => svg("rect", { x, width: 1, height: 1 },
    svg("title", {}, `${age(x)}: ${lines.map((line) => text(line, x)).join(", ")}`));
  return el("div",
    el("div.toolbar.legend", el("h3", title), lines.map((line) =>
      el("span.name", styled("span.dot", { background: line.color }), el("bdi", text(line, latest))))),
    el("div.chart.muted",
      el("div.axis", el("span", format(top)), el("span", format(top / 2)), el("span", "0")),
      svg("svg", { viewBox: `0 0 ${columns} 1`, preserveAspectRatio: "none", role: "img", "aria-label": title },
        svg("path", { class: "grid", d: [0, 0.5, 1].map((y) => `M0 ${y}H${columns}`).join("") }),
        ...lines.map(path), ...lines[0].values.map(tooltip)),
      el("div.toolbar", el("span", age(0)), el("span", "now"))));
}
