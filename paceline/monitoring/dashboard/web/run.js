// A Run holds one entry of `runs` (docs/reference/json.md, "Dashboard data"), and the spans of earlier answers.

const WORKER_STATES = ["computing", "sending", "waiting", "away", "late", "catching_up"];
const [COMPUTING, SENDING, WAITING, AWAY] = [0, 1, 2, 3];
const WORKER_STATE_WORDS = WORKER_STATES.map((name) => name.replace("_", " "));
const MAX_SPANS = 100000; // A page that stays open forgets older spans.
const RUN_COLOURS = 8;

// Returns the index of the first item that passes the test. All later items must pass it too.
function firstIndex(items, passes) {
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (passes(items[middle])) high = middle;
    else low = middle + 1;
  }
  return low;
}

// Turns the seconds of each state into a list of shares. Returns null if nothing is known.
function sharesOf(seconds) {
  const parts = WORKER_STATES.map((name) => seconds?.[name]);
  return parts.every(isNumber) && sum(parts) > 0 ? parts.map((part) => part / sum(parts)) : null;
}

class Run {
  spans = new Map();  // For each rank, a sorted list of {workerState, begin, end}.
  leftOut = new Map();  // For each rank, a sorted list of {begin, end} of work that the run has not used.
  barriers = [];

  constructor(index) {
    this.colour = `run${index % RUN_COLOURS}`;
  }

  update(data) {
    this.name = String(data.name ?? "");
    this.label = String(data.label || this.name);
    this.status = data.status ?? {};
    this.summary = data.summary ?? null;
    this.state = data.state;
    this.seconds = data.seconds;
    this.figures = data.figures ?? {};
    this.losses = listOf(data.losses);
    this.staleSeconds = data.stale_seconds;
    this.table = listOf(data.table);
    this.config = data.config;
    const { backward_loss: loss, ...logged } = data.curves ?? {};
    this.curves = new Map(Object.entries(loss ? { loss, ...logged } : logged));  // A script's own `loss` wins.
    this.events = listOf(data.events);
    this.workers = listOf(this.status.workers).map((worker, i) => ({ ...worker, shown: this.state.workers[i] }));
    this.byRank = new Map(this.workers.map((worker) => [worker.rank, worker]));
    const offset = data.clock?.offset ?? 0;  // The status counts from the present leader's first step.
    this.stalls = listOf(this.field("stalls")).map((stall) => ({ ...stall, seconds: offset + stall.at_seconds }));
    this.alerts = listOf(this.status.alerts ?? this.summary?.alerts).map((alert) => ({ ...alert, seconds: offset + alert.at_seconds }));
    this.bucketSeconds = data.timeline?.overview?.bucket_seconds;
    this.buckets = listOf(data.timeline?.overview?.lanes).map(listOf);
    this.addSpans(listOf(data.timeline?.spans));
    this.addLeftOut(listOf(data.timeline?.left_out).map(listOf));
    this.addBarriers(listOf(data.timeline?.barriers));

    const lanes = [...this.spans.values()];
    this.ranks = [...new Set([...this.byRank.keys(), ...this.spans.keys(), ...this.buckets.keys()])].sort((a, b) => a - b);
    // The spans cover these seconds.
    this.detail = lanes.length ? [smallest(lanes.map((lane) => lane[0].begin)), largest(lanes.map((lane) => lane.at(-1).end))] : null;
    this.end = Math.max(isNumber(this.seconds) ? this.seconds : 0, this.detail?.[1] ?? 0);
    for (const { machine } of this.workers) machineNames.add(String(machine).split(" ")[0]);
  }

  // A span that went on arrives again, so a new span replaces what it overlaps.
  addSpans(spans) {
    const valid = spans.filter(([, workerState, begin, end]) => WORKER_STATES[workerState] && end > begin);
    for (const [rank, workerState, begin, end] of valid.sort((a, b) => a[2] - b[2])) {
      if (!this.spans.has(rank)) this.spans.set(rank, []);
      const lane = this.spans.get(rank);
      while (lane.length && lane.at(-1).begin >= begin) lane.pop();
      const last = lane.at(-1);
      if (last?.end > begin) last.end = begin;
      lane.push({ workerState, begin, end });
    }
    const most = Math.ceil(MAX_SPANS / this.spans.size);
    for (const lane of this.spans.values()) lane.splice(0, lane.length - most);
  }

  addLeftOut(entries) {
    for (const [rank, begin, end] of entries) {
      if (!this.leftOut.has(rank)) this.leftOut.set(rank, []);
      const lane = this.leftOut.get(rank);
      if (end > (lane.at(-1)?.end ?? 0)) lane.push({ begin, end });
    }
    const most = Math.ceil(MAX_SPANS / this.leftOut.size);
    for (const lane of this.leftOut.values()) lane.splice(0, lane.length - most);
  }

  leftOutBetween(rank, from, to) {
    const lane = this.leftOut.get(rank) ?? [];
    return lane.slice(firstIndex(lane, (work) => work.end > from), firstIndex(lane, (work) => work.begin > to));
  }

  addBarriers(barriers) {
    const last = this.barriers.at(-1) ?? -Infinity;
    this.barriers = this.barriers.concat(barriers.filter((at) => at > last)).slice(-MAX_SPANS);
  }

  workerName(rank) {
    return String(this.byRank.get(rank)?.shown.name || `worker ${rank}`);
  }

  // Returns the shares of all workers' time, or null.
  timeShares() {
    const total = (name) => [name, sum(this.workers.map((worker) => worker.seconds?.[name] ?? 0))];
    return sharesOf(this.status.time) ?? sharesOf(Object.fromEntries(WORKER_STATES.map(total)));
  }

  // Returns the value of a metric in the results, and the model that it belongs to. A curve may end elsewhere.
  result(metric) {
    const { best, evaluated_version: evaluated, saved_version: saved } = this.summary ?? {};
    if (metric === "loss") return { value: this.summary?.train_loss, note: best && "last model" };
    if (metric !== "test_loss" && metric !== "test_accuracy") return {};
    return { value: this.summary?.[metric], note: best ? "best model" : isNumber(saved) && evaluated !== saved && "not the saved model" };
  }

  // Returns a field that the summary or the status has.
  field(name) {
    return this.summary?.[name] ?? this.status[name];
  }
}

const runName = (run) => el("span.run", el("i", { style: `background: var(--${run.colour})` }), run.label);

// Returns the note of a section whose counts begin anew at a resume.
const resumeNote = (runs) => runs.some((run) => run.figures.is_resumed) && (runs.length > 1 ? "Of a resumed run: since the resume" : "Since the resume");

// Returns a bar that shows the shares of the states.
function timeBar(shares) {
  const text = WORKER_STATE_WORDS.flatMap((name, i) => (shares[i] > 0 ? `${name} ${percentText(shares[i])}` : [])).join(", ");
  const parts = WORKER_STATES.map((name, i) => shares[i] >= 0.002 && el(`i.${name}`, { style: `flex-grow: ${(1000 * shares[i]).toFixed()}` }));
  return el("div.split", { role: "img", "aria-label": text, title: text }, parts);
}

const meter = (share) => el("div.meter", el("i", { style: `width: ${(100 * clamp(share, 0, 1)).toFixed(1)}%` }));
