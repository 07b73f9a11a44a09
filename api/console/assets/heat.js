// The heat map: keys from top to bottom, time from left to right, and the homes at the right edge.

import { amount, byId, count, duration, keyRange, show, styled } from "./dom.js";

const RAMP = [[253, 244, 222], [250, 200, 110], [236, 124, 52], [186, 48, 56], [92, 20, 72]];
const UNOBSERVED = "#8b95a51c";
const [LABELS_PX, HOMES_PX, AXIS_PX, LINE_PX] = [140, 40, 20, 15];
const LABEL_CHARS_MAX = 19;
const HINT = "Click a row to open it, or use the arrow keys and Enter. Gray columns were not observed.";

function color(fraction) {
  const position = Math.sqrt(fraction) * (RAMP.length - 1);
  const low = Math.min(Math.floor(position), RAMP.length - 2);
  const mix = (from, i) => Math.round(from + (RAMP[low + 1][i] - from) * (position - low));
  return `rgb(${RAMP[low].map(mix)})`;
}

export class HeatMap {
  canvas = byId("heat");
  bands = [];
  /** The row that the keyboard has chosen. */
  cursor = 0;

  constructor(onOpen) {
    this.canvas.onclick = (event) => {
      const { band } = this.cellAt(event);
      if (band) onOpen(band);
    };
    this.canvas.onmousemove = (event) => show("heat-hint", this.describe(this.cellAt(event)));
    this.canvas.onmouseleave = () => show("heat-hint", HINT);
    this.canvas.onkeydown = (event) => {
      const step = { ArrowUp: -1, ArrowDown: 1, Enter: 0 }[event.key];
      if (step === undefined || !this.bands.length) return;
      event.preventDefault();
      this.cursor = Math.max(0, Math.min(this.cursor + step, this.bands.length - 1));
      const band = this.bands[this.cursor];
      show("heat-hint", this.describe({ band, rate: band.rates.at(-1) }));
      if (step) this.redraw();
      else onOpen(band);
    };
    this.canvas.onfocus = this.canvas.onblur = () => this.redraw?.();
    show("heat-hint", HINT);
  }

  get width() {
    return this.canvas.clientWidth - LABELS_PX - HOMES_PX;
  }

  get height() {
    return this.canvas.clientHeight - AXIS_PX;
  }

  cellAt({ offsetX, offsetY }) {
    const band = this.bands[Math.floor(offsetY / this.height * this.bands.length)];
    return { band, rate: band?.rates[Math.floor((offsetX - LABELS_PX) / this.width * band.rates.length)] };
  }

  describe({ band, rate }) {
    if (!band) return HINT;
    const shards = band.count > 1 ? count(band.count, "shard") : `Shard ${band.shard_id}`;
    // A band has the name of its first shard.
    const keys = band.count > 1 ? { ...band, name: null } : band;
    return [shards, rate != null && ` · ${amount(rate)} accesses/s`, ` · ${keyRange(keys)}`];
  }

  draw({ bands, step_s }, topology) {
    const { canvas, width, height } = this;
    this.bands = bands;
    this.redraw = () => this.draw({ bands, step_s }, topology);
    canvas.width = canvas.clientWidth * devicePixelRatio;
    canvas.height = canvas.clientHeight * devicePixelRatio;
    if (!bands.length) return;
    const pen = canvas.getContext("2d");
    pen.scale(devicePixelRatio, devicePixelRatio);
    const peak = Math.max(1, ...bands.flatMap((band) => band.rates));
    const x = (column) => LABELS_PX + Math.round(column * width / bands[0].rates.length);
    const y = (row) => Math.round(row * height / bands.length);
    bands.forEach((band, row) => {
      const thickness = y(row + 1) - y(row) - (bands.length <= 32 ? 1 : 0);
      band.rates.forEach((rate, column) => {
        pen.fillStyle = rate === null ? UNOBSERVED : color(rate / peak);
        pen.fillRect(x(column), y(row), x(column + 1) - x(column), thickness);
      });
      let left = LABELS_PX + width + 8;
      for (const [host, homes] of Object.entries(band.homes)) {
        const length = (HOMES_PX - 8) * homes / band.count;
        pen.fillStyle = topology.color(topology.placeOf(Number(host)));
        pen.fillRect(left, y(row), length, thickness);
        left += length;
      }
    });
    if (canvas.matches(":focus-visible")) {
      const row = Math.min(this.cursor, bands.length - 1);
      pen.strokeStyle = getComputedStyle(canvas).outlineColor;
      pen.lineWidth = 2;
      pen.strokeRect(LABELS_PX, y(row) + 1, width, y(row + 1) - y(row) - 2);
    }
    this.drawLabels(pen, step_s * bands[0].rates.length);
    const background = `linear-gradient(to right, ${[0, 1, 2, 3, 4, 5, 6, 7, 8].map((i) => color(i / 8))})`;
    show("heat-scale", "0", styled("span.ramp", { background }), `${amount(peak)} accesses/s`);
  }

  drawLabels(pen, spanSeconds) {
    const { bands, width, height } = this;
    const rowPx = height / bands.length;
    pen.fillStyle = getComputedStyle(this.canvas).color;
    pen.font = "11px ui-monospace, monospace";
    pen.textBaseline = "middle";
    for (let row = 0; row < bands.length; row += Math.ceil(LINE_PX / rowPx)) {
      const key = bands[row].name || bands[row].start || "(first key)";
      const label = key.length > LABEL_CHARS_MAX ? `${key.slice(0, 9)}…${key.slice(-9)}` : key;
      pen.fillText(label, 0, Math.max(6, (row + 0.5) * rowPx), LABELS_PX - 8);
    }
    pen.font = "11px system-ui, sans-serif";
    const ago = (seconds) => `${duration(seconds * 1e6)} ago`;
    for (const [text, align, offset] of [
      [ago(spanSeconds), "left", 0],
      [width > 300 ? ago(spanSeconds / 2) : "", "center", width / 2],
      ["latest", "right", width],
      ["home", "right", width + HOMES_PX],
    ]) {
      pen.textAlign = align;
      pen.fillText(text, LABELS_PX + offset, height + AXIS_PX / 2);
    }
  }
}
