// A LaneView draws one run: a lane for each worker, and below them a strip with the whole run. Sizes are in CSS pixels.

const LANES_TOP = 18;
const AXIS_HEIGHT = 26;
const STRIP_HEIGHT = 26;
const THIN_PITCH = 12;  // Least distance of lanes that have names, in pixels.
const HATCH_PITCH = 6;
const COLUMN_WIDTH = 4;  // Pixels of a column that replaces spans too thin to see.

// Sets the canvas's size, which clears it, and returns its context.
function prepareCanvas(canvas, width, height) {
  const ratio = devicePixelRatio;
  canvas.style.height = `${height}px`;
  Object.assign(canvas, { width: Math.round(width * ratio), height: Math.round(height * ratio) });
  const ctx = canvas.getContext("2d");
  ctx.scale(ratio, ratio);
  ctx.textBaseline = "middle";
  return ctx;
}

const toPixel = (x) => Math.round(x * devicePixelRatio) / devicePixelRatio;

// Cuts the end off a text that is too wide. A worker's name begins with its rank.
function fitText(ctx, text, width) {
  let fitted = text.slice(0, 80);
  for (let kept = Math.min(text.length, 40) - 1; kept > 3 && ctx.measureText(fitted).width > width; kept--) {
    fitted = `${text.slice(0, kept)}…`;
  }
  return fitted;
}

class LaneView {
  offset = 0;  // Seconds added to the window that all views share.

  constructor() {
    this.title = el("h3");
    this.canvas = el("canvas.lanes", { tabindex: 0, role: "img" });
    this.strip = el("canvas.strip", { "aria-hidden": "true" });
    this.element = el("div.lane-view", this.title, this.canvas, this.strip);
  }

  xAt(seconds) {
    return this.left + ((seconds - this.from) / (this.to - this.from)) * this.width;
  }

  secondsAt(x) {
    return this.from + ((x - this.left) / this.width) * (this.to - this.from);
  }

  // Draws the seconds `from` to `to`. The strip ends at `longest`, the end of the longest run.
  draw(run, from, to, longest, isCompared) {
    const all = this.element.clientWidth;
    const isNarrow = all < 560;
    const count = run.ranks.length;
    Object.assign(this, { run, from: from + this.offset, to: to + this.offset, longest, left: isNarrow ? 74 : 150 });
    this.width = all - this.left - (isNarrow ? 40 : 56);
    if (this.width <= 0) return;
    this.pitch = clamp(Math.floor((isCompared ? 150 : 230) / count), count <= 24 ? 16 : clamp(Math.floor((isCompared ? 300 : 400) / count), 1, 16), isCompared ? 28 : 40);
    this.gap = this.pitch >= 24 ? 6 : this.pitch >= 12 ? 3 : this.pitch >= 8 ? 1 : this.pitch * devicePixelRatio >= 8 ? 0.5 : 0;
    this.orderRows();
    this.bottom = LANES_TOP + count * this.pitch - this.gap;
    this.colours = WORKER_STATES.map(cssValue);
    this.font = cssValue("font");
    fill(this.title, isCompared && runName(run));
    const shares = run.timeShares();
    const [begin, end] = [this.from, this.to].map((seconds) => clockText(seconds, (to - from) / 10));
    this.canvas.setAttribute("aria-label", `Timeline of ${plural(count, "worker")} from ${begin} to ${end}. `
      + `In the whole run they wait ${percentText(shares?.[WAITING])} of the time.`);

    const ctx = prepareCanvas(this.canvas, all, this.bottom + AXIS_HEIGHT);
    this.drawLabels(ctx, all);
    this.drawAxis(ctx);
    ctx.beginPath();
    ctx.rect(this.left, 0, this.width, this.bottom + 4);
    ctx.clip();
    const track = cssValue("track");
    this.isDense = false;
    this.rows.forEach((rank, row) => {
      const y = toPixel(LANES_TOP + row * this.pitch);
      const height = toPixel(LANES_TOP + (row + 1) * this.pitch - this.gap) - y;
      ctx.fillStyle = track;
      ctx.fillRect(this.left, y, this.width, height);
      this.drawLane(ctx, rank, y, height);
      this.drawLeftOut(ctx, rank, y, height);
    });
    this.drawBarriers(ctx);
    this.drawStrip(prepareCanvas(this.strip, all, STRIP_HEIGHT + 4), all);
  }

  // Thin lanes have no room for names, and are easier to read if the busiest worker comes first. On a live page they move ever less often.
  orderRows() {
    const { run } = this;
    if (this.rows?.length === run.ranks.length && run.end < 2 * this.orderedAt) return;
    const busy = new Map(run.ranks.map((rank) => [rank, sharesOf(run.byRank.get(rank)?.seconds)?.[COMPUTING] ?? 0]));
    this.rows = this.pitch < THIN_PITCH ? [...run.ranks].sort((a, b) => busy.get(b) - busy.get(a)) : run.ranks;
    this.orderedAt = run.end;
  }

  drawLabels(ctx, all) {
    const { run } = this;
    const [ink, dim, faint, warn] = ["ink", "dim", "faint", "warn"].map(cssValue);
    const isThin = this.pitch < THIN_PITCH;
    Object.assign(ctx, { font: `11px ${this.font}`, fillStyle: dim, textAlign: "right" });
    ctx.fillText("waits", all, 7);
    if (isThin) {
      ctx.textAlign = "left";
      ctx.fillText("busiest", 0, LANES_TOP + 6);
      ctx.fillText(`${this.rows.length} workers`, 0, (LANES_TOP + this.bottom) / 2);
      ctx.fillText("least busy", 0, this.bottom - 6);
    }
    ctx.font = `500 ${this.left < 100 ? 11 : 12}px ${this.font}`;
    this.rows.forEach((rank, row) => {
      const worker = run.byRank.get(rank);
      const [top, height] = [LANES_TOP + row * this.pitch, this.pitch - this.gap];
      const waits = sharesOf(worker?.seconds)?.[WAITING];
      if (isThin) {
        ctx.fillStyle = this.colours[WAITING];
        const width = (waits ?? 0) * (all - this.left - this.width - 8);
        ctx.fillRect(all - width, toPixel(top), width, toPixel(top + height) - toPixel(top));
      } else {
        Object.assign(ctx, { textAlign: "left", fillStyle: worker?.shown.absent ? faint : ink });
        ctx.fillText(fitText(ctx, run.workerName(rank), this.left - 8), 0, top + height / 2 + 0.5);
        Object.assign(ctx, { textAlign: "right", fillStyle: waits >= 0.25 ? warn : dim });
        ctx.fillText(percentText(waits), all, top + height / 2 + 0.5);
      }
    });
  }

  drawAxis(ctx) {
    const step = TIME_STEPS.find((each) => (each / (this.to - this.from)) * this.width >= (this.to < 3600 ? 64 : 96)) ?? this.to;
    Object.assign(ctx, { font: `11px ${this.font}`, fillStyle: cssValue("dim"), textAlign: "center" });
    for (let i = Math.max(0, Math.ceil(this.from / step)); i * step <= this.to; i++) {
      ctx.fillText(timeTickText(i * step, step, this.to), this.xAt(i * step), this.bottom + 14);
    }
  }

  // Draws how the time between two places divides, as parts on top of each other.
  drawColumn(ctx, x0, x1, y, height, parts) {
    const [left, all] = [toPixel(x0), sum(parts)];
    let bottom = y + height;
    parts.forEach((part, workerState) => {
      if (!(part > 0)) return;
      const top = bottom - (height * part) / all;
      ctx.fillStyle = this.colours[workerState];
      ctx.fillRect(left, toPixel(top), toPixel(x1) - left, toPixel(bottom) - toPixel(top));
      bottom = top;
    });
  }

  drawLane(ctx, rank, y, height) {
    const { run } = this;
    const lane = run.spans.get(rank) ?? [];
    // The overview fills in where the spans are missing.
    const drawOverview = (from, to) => {
      if (!(run.bucketSeconds > 0 && from < to)) return;
      const buckets = run.buckets[rank] ?? [];
      for (let i = Math.max(0, Math.floor(from / run.bucketSeconds)); i < buckets.length && i * run.bucketSeconds < to; i++) {
        const [begin, end] = [Math.max(from, i * run.bucketSeconds), Math.min(to, (i + 1) * run.bucketSeconds)];
        // A worker that has just joined did nothing before its first span.
        const joinsHere = end === lane[0]?.begin && !buckets[i - 1];
        if (buckets[i] && !joinsHere) this.drawColumn(ctx, this.xAt(begin), this.xAt(end), y, height, buckets[i]);
      }
    };
    const first = firstIndex(lane, (span) => span.end > this.from);
    const spans = lane.slice(first, firstIndex(lane, (span) => span.begin >= this.to));
    let known = Math.max(this.from, lane[first - 1]?.end ?? 0);
    for (const span of spans) {
      if (span.begin - known > 0.01) drawOverview(known, span.begin);
      known = span.end;
    }
    if (!spans.length || run.end - run.detail[1] > run.bucketSeconds) drawOverview(known, Math.min(this.to, run.end));

    const covered = spans.length && this.xAt(Math.min(known, this.to)) - this.xAt(Math.max(spans[0].begin, this.from));
    if (spans.length > covered / 1.2) this.drawDenseSpans(ctx, spans, y, height);
    else this.drawSpans(ctx, spans, y, height);
  }

  drawSpans(ctx, spans, y, height) {
    for (const { workerState, begin, end } of spans) {
      const x = toPixel(Math.max(this.xAt(begin), this.left - 8));
      const width = toPixel(Math.min(this.xAt(end), this.left + this.width + 8)) - x;
      ctx.fillStyle = this.colours[workerState];
      if (width >= 5 && height >= 8 && ctx.roundRect) {
        ctx.beginPath();
        ctx.roundRect(x, y, width - 1, height, Math.min(3, width / 4));
        ctx.fill();
      } else {
        ctx.fillRect(x, y, width >= 8 && workerState === COMPUTING ? width - 1 / devicePixelRatio : width, height);
      }
    }
  }

  drawDenseSpans(ctx, spans, y, height) {
    this.isDense = true;
    const columns = [];
    const [first, last] = [Math.max(this.xAt(spans[0].begin), this.left), Math.min(this.xAt(spans.at(-1).end), this.left + this.width)];
    for (const { workerState, begin, end } of spans) {
      const [x0, x1] = [begin, end].map((seconds) => (clamp(this.xAt(seconds), first, last) - first) / COLUMN_WIDTH);
      for (let i = Math.floor(x0); i < x1; i++) (columns[i] ??= WORKER_STATES.map(() => 0))[workerState] += Math.min(x1, i + 1) - Math.max(x0, i);
    }
    columns.forEach((parts, i) => this.drawColumn(ctx, first + i * COLUMN_WIDTH, Math.min(last, first + (i + 1) * COLUMN_WIDTH), y, height, parts));
  }

  // Hatches the work that the run has not used. It also gets paler, which shows even if a step is too short for a line.
  drawLeftOut(ctx, rank, y, height) {
    const entries = this.run.leftOutBetween(rank, this.from, this.to);
    if (!entries.length) return;
    const area = new Path2D();
    for (const { begin, end } of entries) {
      const x = this.xAt(Math.max(begin, this.from));
      area.rect(x, y, this.xAt(Math.min(end, this.to)) - x, height);
    }
    const lines = new Path2D();
    for (let x = this.left; x < this.left + this.width + height; x += HATCH_PITCH) {
      lines.moveTo(x, y);
      lines.lineTo(x - height, y + height);
    }
    ctx.save();
    ctx.clip(area);
    Object.assign(ctx, { strokeStyle: cssValue("card"), fillStyle: cssValue("card"), lineWidth: 1.5 });
    ctx.stroke(lines);
    ctx.globalAlpha = 0.35;
    ctx.fill(area);
    ctx.restore();
  }

  drawBarriers(ctx) {
    const { barriers } = this.run;
    const shown = barriers.slice(firstIndex(barriers, (at) => at >= this.from), firstIndex(barriers, (at) => at > this.to));
    if (this.isDense || (shown.length > 2 && (this.xAt(shown.at(-1)) - this.xAt(shown[0])) / shown.length < 9)) return;
    ctx.fillStyle = cssValue("barrier");
    for (const at of shown) {
      const x = toPixel(this.xAt(at));
      ctx.fillRect(x - 1, LANES_TOP - 7, 1, this.bottom - LANES_TOP + 11);
      ctx.beginPath();
      ctx.arc(x - 0.5, LANES_TOP - 8, 2.5, 0, 2 * Math.PI);
      ctx.fill();
    }
  }

  drawStrip(ctx, all) {
    const { run } = this;
    const xAt = (seconds) => this.left + (clamp(seconds, 0, this.longest) / this.longest) * this.width;
    Object.assign(ctx, { font: `11px ${this.font}`, fillStyle: cssValue("dim") });
    ctx.fillText("whole run", 0, 2 + STRIP_HEIGHT / 2);
    ctx.fillStyle = cssValue("track");
    ctx.fillRect(this.left, 2, this.width, STRIP_HEIGHT);
    for (let i = 0; i < largest(run.buckets.map((lane) => lane.length)); i++) {
      const parts = WORKER_STATES.map((_, workerState) => sum(run.buckets.map((lane) => lane[i]?.[workerState] ?? 0)));
      this.drawColumn(ctx, xAt(i * run.bucketSeconds), xAt(Math.min(run.end, (i + 1) * run.bucketSeconds)), 2, STRIP_HEIGHT, parts);
    }
    const width = Math.max(4, xAt(this.to) - xAt(this.from));
    const x = Math.min(xAt(this.from), this.left + this.width - width);
    ctx.fillStyle = cssValue("veil");
    ctx.fillRect(this.left, 0, x - this.left, STRIP_HEIGHT + 4);
    ctx.fillRect(x + width, 0, all, STRIP_HEIGHT + 4);
    Object.assign(ctx, { strokeStyle: cssValue("ink"), lineWidth: 1.5, lineJoin: "round" });
    ctx.strokeRect(x, 1, width, STRIP_HEIGHT + 2);
  }

  // Returns the tooltip for a point of the canvas, or null.
  describe(x, y) {
    const { run } = this;
    const rank = this.rows[Math.floor((y - LANES_TOP + this.gap / 2) / this.pitch)];
    if (rank === undefined) return null;
    const title = (note) => el("div.note", `${run.workerName(rank)}, ${note}`);
    const rows = (shares) => WORKER_STATE_WORDS.map((name, i) => shares[i] > 0 && tooltipRow(this.colours[i], name, percentText(shares[i] / sum(shares))));
    if (x < this.left || x > this.left + this.width) {
      const shares = sharesOf(run.byRank.get(rank)?.seconds);
      return shares && [title("in the whole run"), rows(shares)];
    }
    const seconds = this.secondsAt(x);
    const lane = run.spans.get(rank) ?? [];
    const span = lane[firstIndex(lane, (each) => each.end > seconds)];
    if (span?.begin <= seconds && !this.isDense) {
      const length = span.end - span.begin;
      const isLeftOut = run.leftOutBetween(rank, seconds, seconds).length > 0;
      return [title(`at ${clockText(span.begin, Math.min(1, length))}${isLeftOut ? ", left out of the training" : ""}`),
        tooltipRow(this.colours[span.workerState], WORKER_STATE_WORDS[span.workerState], durationText(length))];
    }
    const i = Math.floor(seconds / run.bucketSeconds);
    const bucket = run.buckets[rank]?.[i];
    return bucket && [title(`${durationText(run.bucketSeconds)} from ${clockText(i * run.bucketSeconds, Math.min(1, run.bucketSeconds))}`), rows(bucket)];
  }
}
