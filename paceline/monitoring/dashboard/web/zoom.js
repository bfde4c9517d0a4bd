// Lanes holds the views of all runs and the window of time that they share. The reader moves and zooms that window.

const STEPS_SHOWN = 14;
const SHORTEST_WINDOW_SECONDS = 0.002;

// Returns the seconds in which one sees the rhythm of a run: a number of steps, and several barriers.
function naturalWidth(run) {
  const typicalGap = (times) => median(times.slice(1).map((time, i) => time - times[i]));
  const starts = (lane) => lane.slice(-200).filter((span) => span.workerState === COMPUTING).map((span) => span.begin);
  const step = median([...run.spans.values()].map((lane) => typicalGap(starts(lane))).filter(isNumber));
  if (!(step > 0)) return 30;
  const least = (run.ranks.length > 32 ? 0.5 : 1) * STEPS_SHOWN * step;
  return clamp(4.5 * (typicalGap(run.barriers.slice(-50)) ?? 0), least, 3 * least);
}

class Lanes {
  views = [];
  runs = [];
  range = "detail";  // "detail", "whole", or "free" once the reader has moved the window.
  scale = 1; // The reader's zoom of the detail, which goes on following a live run.

  constructor() {
    byId("zoom-detail").onclick = () => this.choose("detail");
    byId("zoom-whole").onclick = () => this.choose("whole");
    byId("zoom-in").onclick = () => this.zoom(0.5);
    byId("zoom-out").onclick = () => this.zoom(2);
    new ResizeObserver(() => this.drawSoon()).observe(byId("lane-views"));
  }

  show(page) {
    this.isLive = page.live;
    this.runs = page.runs.filter((run) => run.end > 0 && (run.detail || run.buckets.length));
    byId("lanes").hidden = !this.runs.length;
    const isOutdated = page.runs.some((run) => isNumber(run.status.age_seconds));
    fill(byId("zoom-detail"), !page.live ? "Detail" : isOutdated ? "Last known" : "Now");
    if (this.views.length !== this.runs.length) {
      this.views = this.runs.map(() => this.listenTo(new LaneView()));
      byId("lane-views").replaceChildren(...this.views.map((view) => view.element));
    }
    this.longest = largest(this.runs.map((run) => run.end));
    this.draw();
  }

  choose(range) {
    Object.assign(this, { range, scale: 1 });
    this.draw();
  }

  placeDetail() {
    const widths = this.runs.map(naturalWidth);
    const wanted = Math.min(largest(widths), 1.6 * smallest(widths)) * clamp(byId("lane-views").clientWidth / 1000, 0.45, 1);
    // The scale of a live page stays calm while the length of a step wavers.
    if (!(wanted < 1.4 * this.natural && wanted > this.natural / 1.4)) this.natural = wanted;
    const details = this.runs.map((run) => run.detail ?? [0, run.end]);
    const width = Math.min(this.natural * this.scale, this.longest);
    // A finished run shows its middle, because the first and last steps are not typical.
    const startIn = ([begin, end]) => Math.max(0, this.isLive ? end - width : (begin + end - width) / 2);
    const common = [largest(details.map(([begin]) => begin)), smallest(details.map(([, end]) => end))];
    const overlap = common[1] - common[0] >= width / 2;
    this.from = startIn(overlap ? common : details[0]);
    this.to = this.from + width;
    // Runs that have spans of different times share only the scale.
    this.views.forEach((view, i) => (view.offset = overlap ? 0 : startIn(details[i]) - this.from));
  }

  draw() {
    if (!this.runs.length) return;
    if (this.range === "detail") this.placeDetail();
    if (this.range === "whole") {
      [this.from, this.to] = [0, this.longest];
      for (const view of this.views) view.offset = 0;
    }
    setPressed(byId("zoom-detail"), this.range === "detail");
    setPressed(byId("zoom-whole"), this.range === "whole");
    this.views.forEach((view, i) => view.draw(this.runs[i], this.from, this.to, this.longest, this.runs.length > 1));
  }

  drawSoon() {
    cancelAnimationFrame(this.frame);
    this.frame = requestAnimationFrame(() => this.draw());
  }

  moveTo(from, width = this.to - this.from) {
    const offsets = this.views.map((view) => view.offset);
    this.range = width >= this.longest ? "whole" : "free";
    this.from = clamp(from, -largest(offsets), this.longest - width - smallest(offsets));
    this.to = this.from + width;
    this.drawSoon();
  }

  // Brings these seconds of a run into view, with a margin.
  reveal(run, from, length) {
    const offset = this.views[this.runs.indexOf(run)]?.offset ?? 0;
    this.moveTo(from - offset - length / 4, 1.5 * length);
    byId("lanes").scrollIntoView({ block: "nearest" });
  }

  // Multiplies the window's width. The place `anchor`, from 0 to 1, stays where it is.
  zoom(factor, anchor) {
    const before = this.to - this.from;
    const width = clamp(before * factor, SHORTEST_WINDOW_SECONDS, this.longest);
    if (this.range === "detail" && anchor === undefined && width < this.longest) {
      this.scale = width / this.natural;
      this.draw();
    } else {
      this.moveTo(this.from + (anchor ?? 0.5) * (before - width), width);
    }
  }

  // Moves the window by a share of its width.
  pan(share) {
    this.moveTo(this.from + share * (this.to - this.from));
  }

  listenTo(view) {
    const { canvas, strip } = view;
    const placeOf = (x) => clamp((x - view.left) / view.width, 0, 1);
    const pointers = new Map();  // The x of each finger or button that is down.
    const describe = (event) => {
      const content = view.describe(event.offsetX, event.offsetY);
      return content ? showTooltip(event.clientX, event.clientY, content) : hideTooltip();
    };
    canvas.onpointerdown = (event) => {
      canvas.setPointerCapture(event.pointerId);
      pointers.set(event.pointerId, event.offsetX);
      describe(event);
    };
    canvas.onpointermove = (event) => {
      if (!pointers.has(event.pointerId)) return describe(event);
      const [before, now] = [pointers.get(event.pointerId), event.offsetX];
      const other = [...pointers].find(([id]) => id !== event.pointerId)?.[1];
      if (Math.abs(now - before) < 2) return;
      hideTooltip();
      pointers.set(event.pointerId, now);
      if (other === undefined) this.pan((before - now) / view.width);
      else this.zoom(Math.max(Math.abs(before - other), 10) / Math.max(Math.abs(now - other), 10), placeOf(other));
    };
    canvas.onpointerup = canvas.onpointercancel = (event) => pointers.delete(event.pointerId);
    canvas.onpointerleave = (event) => event.pointerType === "mouse" && hideTooltip();
    canvas.ondblclick = (event) => this.zoom(0.4, placeOf(event.offsetX));
    // The plain wheel keeps scrolling the page.
    canvas.addEventListener("wheel", (event) => {
      if (event.ctrlKey || event.metaKey) this.zoom(Math.exp(clamp(event.deltaY, -30, 30) / 100), placeOf(event.offsetX));
      else if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) this.pan(event.deltaX / view.width);
      else return;
      event.preventDefault();
    }, { passive: false });
    canvas.onkeydown = (event) => {
      const act = {
        ArrowLeft: () => this.pan(-0.2), ArrowRight: () => this.pan(0.2),
        "+": () => this.zoom(0.5), "=": () => this.zoom(0.5), "-": () => this.zoom(2),
      }[event.key];
      if (!act || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      act();
    };
    strip.onpointerdown = strip.onpointermove = (event) => {
      if (event.type === "pointerdown") strip.setPointerCapture(event.pointerId);
      if (event.buttons) this.moveTo(placeOf(event.offsetX) * this.longest - view.offset - (this.to - this.from) / 2);
    };
    return view;
  }
}
