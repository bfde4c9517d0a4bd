// This file draws a chart for each metric, with a curve for each run.

const FIRST_METRICS = ["loss", "test_accuracy", "test_loss"];
const SPEED_METRICS = ["speedup", "samples_per_second", "steps_per_second"]; // The run measures these itself.
const CHARTS_SHOWN = 7;

// Returns [xs, values] with rising xs. If a run went back to an earlier step, the later values count.
function pointsOf(curve, axis) {
  const [xs, values] = [[], []];
  listOf(curve?.[axis]).forEach((x, i) => {
    const value = isNumber(curve.values?.[i]) ? curve.values[i] : null;
    if (!isNumber(x) || (value === null && xs.at(-1) >= x)) return;
    while (xs.at(-1) >= x) {
      xs.pop();
      values.pop();
    }
    xs.push(x);
    values.push(value);
  });
  return [xs, values];
}

// Returns the centred moving average of a noisy curve, or null if the curve is short or smooth. The average never spans a gap.
function movingAverage(values) {
  const turns = values.filter((value, i) => (value - values[i - 1]) * (values[i + 1] - value) < 0).length;
  if (values.length < 40 || turns < 0.3 * values.length) return null;
  const reach = Math.ceil(values.length / 60);
  return values.map((value, i) => {
    if (value === null) return null;
    let [total, weights] = [value, 1];
    for (let d = 1; d <= reach && isNumber(values[i - d]); d++) {
      const weight = 1 - d / (reach + 1);
      const near = isNumber(values[i + d]) ? [values[i - d], values[i + d]] : [values[i - d]];
      total += weight * sum(near);
      weights += weight * near.length;
    }
    return total / weights;
  });
}

function logTicks(low, high) {
  const decades = Math.log10(high / low);
  const factors = decades > 2.5 ? [1] : decades > 0.9 ? [1, 2, 5] : [1, 1.5, 2, 3, 4, 5, 6, 8];
  const ticks = [];
  for (let power = Math.floor(Math.log10(low)); power <= Math.log10(high); power += Math.ceil(decades / 5)) {
    ticks.push(...factors.map((factor) => factor * 10 ** power).filter((tick) => tick >= low && tick <= high));
  }
  return ticks.length > 1 ? ticks : [low, high].map((tick) => Number(tick.toPrecision(3)));
}

class Chart {
  wantsLog = null; // The data decide until the reader does.

  constructor(name) {
    this.name = name;
    this.latest = el("span.latest");
    this.note = el("span.note");
    this.logButton = el("button.log", { "aria-label": `Logarithmic scale for ${name}`, onclick: () => this.toggleLog() }, "log");
    this.area = el("div.plot", { role: "img" });
    this.element = el("figure", { "data-metric": name }, el("figcaption", el("span.name", name), this.latest, this.note, this.logButton), this.area);
    new ResizeObserver(() => this.plot?.setSize(this.size())).observe(this.area);
  }

  size() {
    return { width: this.area.clientWidth, height: this.area.clientHeight };
  }

  toggleLog() {
    this.wantsLog = !this.isLog;
    this.show(this.runs, this.settings);
  }

  valueText(value) {
    return this.isShare ? percentText(value, 1) : numberText(value);
  }

  show(runs, settings) {
    Object.assign(this, { runs, settings });
    this.points = runs.map((run) => pointsOf(run.curves.get(this.name), settings.axis));
    const known = this.points.flatMap(([, values]) => values).filter(isNumber);
    const [low, high] = [smallest(known), largest(known)];
    this.isShare = /acc(uracy)?$/.test(this.name) && low >= 0 && high <= 1;
    this.isLog = low > 0 && high > low && (this.wantsLog ?? (/loss|perplexity|norm/.test(this.name) && high > 30 * low));
    const targets = new Set(runs.map((run) => run.summary?.target_accuracy));
    this.target = this.name === "test_accuracy" && targets.size === 1 ? [...targets][0] : null;
    this.logButton.hidden = this.isShare || !(low > 0 && high > low);
    setPressed(this.logButton, this.isLog);

    // Each run has two series: the faint values behind a moving average, and the line.
    const data = uPlot.join(this.points.map(([xs, values]) => {
      const average = settings.isSmooth && movingAverage(values);
      return average ? [xs, values, average] : [xs, values.map(() => null), values];
    }));
    const kind = JSON.stringify([settings.axis, settings.theme, runs.length, this.isLog]);
    if (kind !== this.kind) {
      this.plot?.destroy();
      this.zoom = null;
      this.kind = kind;
      this.plot = new uPlot(this.options(), data, this.area);
      this.plot.over.addEventListener("dblclick", () => this.zoomTo(null));
    } else {
      this.plot.setData(data);
    }
    const result = runs.length === 1 && !settings.hasMeans ? runs[0].result(this.name) : {};
    fill(this.latest, runs.length === 1 && this.valueText(result.value ?? listOf(runs[0].curves.get(this.name).values).at(-1)));
    fill(this.note, isNumber(result.value) && result.note);
    this.area.setAttribute("aria-label", `${this.name}: ${plural(known.length, "point")} between ${this.valueText(low)} and ${this.valueText(high)}`);
  }

  zoomTo(range) {
    this.zoom = range;
    this.plot.setSelect({ width: 0, height: 0 }, false);
    this.plot.setData(this.plot.data);
  }

  options() {
    const isTime = this.settings.axis === "seconds";
    const axis = { stroke: cssValue("dim"), font: `11px ${cssValue("font")}`, ticks: { show: false }, gap: 6 };
    const yRange = (plot, low, high) => {
      if (low === null) return this.isLog ? [1, 10] : [0, 1];
      if (this.isLog) return [low / 1.1, high * 1.1];
      const [bottom, top] = uPlot.rangeNum(SPEED_METRICS.includes(this.name) ? 0 : low, Math.max(high, this.target ?? high), 0.08, true);
      return [bottom, this.isShare && high > 0.9 && top - bottom > 0.2 ? 1.02 : top];
    };
    return {
      ...this.size(),
      padding: [10, 14, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { setScale: false }, points: { show: false } },
      scales: {
        x: { time: false, range: (plot, low, high) => this.zoom ?? (low < high ? [low < high / 10 ? 0 : low, high] : [0, 2 * high || 1]) },
        y: { distr: this.isLog ? 3 : 1, range: yRange },
      },
      axes: [
        { ...axis, size: 26, space: (plot, i, low, high, width) => (width > 400 ? 80 : 52), grid: { show: false },
          incrs: isTime ? TIME_STEPS : Array.from({ length: 36 }, (_, i) => [1, 2, 5][i % 3] * 10 ** Math.floor(i / 3)),
          values: (plot, ticks, i, space, step) => ticks.map((tick) => (isTime ? timeTickText(tick, step, plot.scales.x.max) : tickText(tick, plot.scales.x.max))) },
        { ...axis, size: 48, space: (plot, i, low, high, height) => (height > 150 ? 40 : 22), grid: { stroke: cssValue("line"), width: 1 },
          ...(this.isLog && { splits: (plot, i, low, high) => logTicks(low, high), filter: (plot, ticks) => ticks }),
          values: (plot, ticks) => ticks.map((tick) => (this.isShare ? `${tickText(100 * tick)}%` : tickText(tick))) },
      ],
      series: [{}, ...this.runs.flatMap((run, i) => this.seriesOf(run, i))],
      hooks: {
        draw: [(plot) => this.drawMarks(plot)],
        setCursor: [(plot) => this.showValues(plot)],
        setSelect: [({ select, posToVal }) => select.width > 4 && this.zoomTo([posToVal(select.left, "x"), posToVal(select.left + select.width, "x")])],
      },
    };
  }

  seriesOf(run, index) {
    const colour = cssValue(run.colour);
    const wash = ({ ctx, bbox }) => {
      const gradient = ctx.createLinearGradient(0, bbox.top || 0, 0, bbox.top + bbox.height || 1);
      gradient.addColorStop(0, `${colour}30`);
      gradient.addColorStop(1, `${colour}00`);
      return gradient;
    };
    // A value between two gaps has no line, so it needs a dot.
    const dots = (plot) => {
      const [xs, values] = this.points[index];
      const hasDot = (x, i) => values[i] !== null && (xs.length <= 16 || !(isNumber(values[i - 1]) || isNumber(values[i + 1])));
      return xs.filter(hasDot).map((x) => plot.valToIdx(x));
    };
    return [
      { stroke: `${colour}${this.runs.length > 1 ? "28" : "50"}`, width: 1, points: { show: false } },
      { stroke: colour, width: 2, dash: index >= RUN_COLOURS ? [8, 6] : [], points: { show: false, filter: dots, size: 6, fill: colour },
        ...(this.runs.length === 1 && { fill: wash, fillTo: (plot) => plot.scales.y.min }) },
    ];
  }

  // Returns where workers came and went, as {x, text, colour}.
  marks() {
    if (this.runs.length > 1) return [];
    const [run] = this.runs;
    const curve = run.curves.get(this.name);
    const [times, steps] = [listOf(curve.seconds), listOf(curve.steps)];
    const stepAt = (seconds) => {
      const i = firstIndex(times, (time) => time >= seconds);
      return steps[i - 1] + ((steps[i] - steps[i - 1]) * (seconds - times[i - 1])) / (times[i] - times[i - 1]);
    };
    return run.events.filter(({ kind, seconds }) => (kind === "joined" || kind === "left") && seconds > times[0]).map((event) => ({
      x: this.settings.axis === "seconds" ? event.seconds : stepAt(event.seconds),
      text: isNumber(event.rank) ? `${run.workerName(event.rank)} ${event.kind}` : event.kind,
      colour: cssValue(event.kind === "left" ? "bad" : "good"),
    }));
  }

  drawMarks(plot) {
    const { ctx, bbox } = plot;
    const ratio = uPlot.pxRatio;
    const [left, top, right, bottom] = [bbox.left, bbox.top, bbox.left + bbox.width, bbox.top + bbox.height].map((side) => side / ratio);
    const line = (colour, x0, y0, x1, y1) => {
      ctx.strokeStyle = ctx.fillStyle = colour;
      ctx.beginPath();
      ctx.moveTo(x0, y0);
      ctx.lineTo(x1, y1);
      ctx.stroke();
    };
    ctx.save();
    ctx.scale(ratio, ratio);
    ctx.setLineDash([3, 3]);
    Object.assign(ctx, { lineWidth: 1, font: `500 11px ${cssValue("font")}`, textAlign: "left", textBaseline: "top" });
    if (isNumber(this.target)) {
      const y = top + plot.valToPos(this.target, "y");
      line(cssValue("dim"), left, y, right, y);
      ctx.fillText("target", left + 4, y + 4);
    }
    const rowEnds = bottom - top > 150 ? [0, 0, 0] : []; // A label takes the first row that has room.
    for (const { x, text, colour } of this.marks()) {
      const at = Math.round(left + plot.valToPos(x, "x")) + 0.5;
      if (!(at >= left && at <= right)) continue;
      line(colour, at, top, at, bottom);
      const width = ctx.measureText(text).width;
      const begin = at + 5 + width > right ? at - 5 - width : at + 5;
      const row = rowEnds.findIndex((end) => end < begin);
      if (row < 0) continue;
      rowEnds[row] = begin + width + 8;
      ctx.clearRect(begin - 2, top + 15 * row, width + 4, 14);
      ctx.fillText(text, begin, top + 1 + 15 * row);
    }
    ctx.restore();
  }

  showValues(plot) {
    const { idx, left, top } = plot.cursor;
    const wasPointed = this.isPointed;
    this.isPointed = isNumber(idx) && left >= 0;
    if (!this.isPointed) return wasPointed && hideTooltip();
    const x = plot.data[0][idx];
    const rows = this.runs.map((run, r) => {
      const [xs, values] = this.points[r];
      const after = firstIndex(xs, (each) => each >= x);
      const value = x < xs[0] ? null : values[x - xs[after - 1] < xs[after] - x ? after - 1 : after];
      return tooltipRow(cssValue(run.colour), this.runs.length > 1 ? run.label : this.name, this.valueText(value));
    });
    const box = plot.over.getBoundingClientRect();
    showTooltip(box.left + left, box.top + top, el("div.note", this.settings.axis === "steps" ? `step ${countText(x)}` : `at ${clockText(x, 0.1)}`), rows);
  }
}

class Curves {
  charts = new Map();
  axis = null;
  isSmooth = true;
  showsAll = false;

  constructor() {
    const onClick = (id, change) => byId(id).addEventListener("click", () => this.show(Object.assign(this, change()).page));
    onClick("by-steps", () => ({ axis: "steps" }));
    onClick("by-seconds", () => ({ axis: "seconds" }));
    onClick("smooth", () => ({ isSmooth: !this.isSmooth }));
    onClick("all-charts", () => ({ showsAll: !this.showsAll }));
  }

  show(page) {
    this.page = page;
    const { runs } = page;
    const first = runs.length > 1 ? ["test_accuracy", ...FIRST_METRICS] : FIRST_METRICS;
    const all = new Set(runs.flatMap((run) => [...run.curves.keys()]));
    const own = [...all].filter((name) => !SPEED_METRICS.includes(name));
    // A short run has measured its speed only once, which gives no curve.
    const speeds = SPEED_METRICS.filter((name) => runs.every((run) => run.curves.get(name)?.values?.length !== 1));
    const names = [...new Set([...first, ...own, ...speeds])].filter((name) => all.has(name));
    const shown = this.showsAll ? names : names.slice(0, CHARTS_SHOWN);
    // Policies differ in how long a step takes, so a comparison begins with time.
    const settings = { axis: this.axis ?? (runs.length > 1 ? "seconds" : "steps"), isSmooth: this.isSmooth, hasMeans: Boolean(page.seeds.means), theme: cssValue("card") };

    byId("curves").hidden = !names.length && !(page.live && runs.length);
    byId("no-curves").hidden = own.length > 0 || !page.live;
    byId("curves-tools").hidden = !names.length;
    byId("all-charts").hidden = names.length <= CHARTS_SHOWN;
    fill(byId("all-charts"), this.showsAll ? "Show fewer" : `Show all ${names.length} metrics`);
    fill(byId("curves-legend"), runs.length > 1 && runs.map(runName));
    setPressed(byId("by-steps"), settings.axis === "steps");
    setPressed(byId("by-seconds"), settings.axis === "seconds");
    setPressed(byId("smooth"), this.isSmooth);

    if (JSON.stringify(shown) !== JSON.stringify([...this.charts.keys()])) this.arrange(shown);
    for (const chart of this.charts.values()) chart.show(runs, settings);
  }

  arrange(names) {
    for (const [name, chart] of this.charts) if (!names.includes(name)) chart.plot?.destroy();
    this.charts = new Map(names.map((name) => [name, this.charts.get(name) ?? new Chart(name)]));
    const elements = [...this.charts.values()].map((chart) => chart.element);
    // The first chart is large, and two or three stand beside it. No chart stays alone in the rows below.
    const count = names.length <= 4 ? names.length : 3;
    byId("first-charts").dataset.count = count;
    byId("first-charts").replaceChildren(...elements.slice(0, count));
    byId("other-charts").replaceChildren(...elements.slice(count));
  }
}
