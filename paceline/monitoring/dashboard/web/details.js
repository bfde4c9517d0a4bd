// This file shows the end of the page: the partitions, the code, the stalls, where the time goes, the events, the results and the configuration.

const EVENTS_SHOWN = 200;
const STALLS_SHOWN = 5;
const SUBSTITUTES_NAMED = 3;
const PARTITIONS_NAMED = 12;
const HOSTS_LISTED = 8; // For each partition of the status.
const STALENESS_BARS = 40;
const EVENT_TONES = new Map([["joined", "good"], ["left", "bad"], ["late", "warn"], ["back", "good"], ["alert", "warn"], ["coordinator", "warn"], ["choice", "accent"]]);

// Returns the share of the pushes in each bar, which covers `width` values. It is empty if the run has no such histogram.
function stalenessOf(run, width) {
  const counts = [];
  for (const [versions, pushes] of listOf(run.summary?.staleness_histogram)) {
    const bar = Math.floor(versions / width);
    counts[bar] = (counts[bar] ?? 0) + pushes;
  }
  return Array.from(counts, (count = 0) => count / sum(counts));
}

function stalenessCharts(runs) {
  const most = largest(runs.flatMap((run) => listOf(run.summary?.staleness_histogram).map(([versions]) => versions)));
  const width = Math.ceil((most + 1) / STALENESS_BARS);
  const all = runs.map((run) => stalenessOf(run, width));
  const bars = largest(all.map((shares) => shares.length));
  const name = (bar) => (width > 1 ? `${bar * width} to ${(bar + 1) * width - 1}` : String(bar));
  const chart = (run, shares) => el("div",
    runs.length > 1 && runName(run),
    el("div.histogram", { role: "img", "aria-label": `Most pushes were ${name(shares.indexOf(largest(shares)))} updates old` },
      Array.from({ length: bars }, (_, bar) => el("i", {
        title: `${name(bar)}: ${percentText(shares[bar] ?? 0, 1)} of the pushes`,
        style: `height: ${((100 * (shares[bar] ?? 0)) / largest(shares)).toFixed(1)}%; background: var(--${run.colour})`,
      }))),
    el("div.ends.note", el("span", "0"), el("span", `${bars * width - 1} updates`)));
  return bars > 1 && [el("h3", "Gradient staleness"), el("div.histograms", runs.map((run, i) => all[i].length > 0 && chart(run, all[i])))];
}

const tableOf = (columns, rows) => el("div.scroll", { tabindex: 0 }, el("table",
  el("thead", el("tr", columns.map(([name]) => el("th", { scope: "col" }, name)))),
  el("tbody", rows.map((row) => el("tr", columns.map(([, cell]) => el("td", cell(row))))))));

function stallsOf(run, isCompared) {
  const total = (name) => sum(listOf(run.field("lateness")).map((worker) => worker[name]));
  const names = (ranks) => ranks.slice(0, SUBSTITUTES_NAMED).map((rank) => run.workerName(rank)).join(", ") + (ranks.length > SUBSTITUTES_NAMED ? " and others" : "");
  const lasts = (stall) => !run.state.over && run.byRank.get(stall.rank)?.state === "late" && stall === run.stalls.findLast(({ rank }) => rank === stall.rank);
  const reveal = (stall) => laneWindow.reveal(run, stall.seconds, Math.max(stall.late_seconds ?? run.end - stall.seconds, 4 * stall.cost_seconds));
  const columns = [
    ["At", (stall) => el("button", { title: `Show ${durationText(stall.late_seconds ?? run.end - stall.seconds)} from step ${stall.step} in the timeline`, onclick: () => reveal(stall) }, clockText(stall.seconds))],
    ["Step", (stall) => countText(stall.step)],
    ["Straggler", (stall) => run.workerName(stall.rank)],
    ["Duration", (stall) => (lasts(stall) ? "still late" : durationText(stall.late_seconds))],
    ["Taken over by", (stall) => names(listOf(stall.substitutes))],
    ["Run delayed by", (stall) => durationText(stall.cost_seconds)],
  ];
  return [
    isCompared && el("h3", runName(run)),
    el("p", `A worker was late ${total("stalls") === 1 ? "once" : plural(total("stalls"), "time")}, and the others went on without it. `,
      `Waiting and repeating steps held up the run for ${durationText(total("cost_seconds"))}. `,
      run.field("exact") === true && "The result is the same as without stalls."),
    tableOf(columns, run.stalls.slice(-STALLS_SHOWN).reverse()),
  ];
}

function codeOf(run, isCompared) {
  const { pushed, pulled, saved } = run.field("bytes") ?? {};
  const layers = listOf(run.field("layers"));
  const columns = [
    ["Largest layers", (layer) => String(layer.name)],
    ["Shape", (layer) => layer.shape.join(" × ")],
    ["Rank", (layer) => (isNumber(layer.rank) ? countText(layer.rank) : "uncompressed")],
    ["Gradient", (layer) => bytesText(4 * layer.shape[0] * layer.shape[1])],
    ["Bytes sent", (layer) => bytesText(layer.bytes)],
  ];
  // Partitioned data always runs as a code, which is not meant to save traffic.
  const isNews = saved > 0 || layers.length > 0 || listOf(run.status.partitions).length === 0;
  return isNumber(saved) && pushed > 0 && isNews && [
    isCompared && el("h3", runName(run)),
    el("p", `The workers have pushed ${bytesText(pushed)} and pulled ${bytesText(pulled)}. That saves ${saved > 0 ? bytesText(saved) : "nothing"} of ${bytesText(pushed + pulled + saved)} in both directions.`),
    layers.length > 0 && tableOf(columns, layers),
  ];
}

// Partitions with the same hosts share a row. The rows with the fewest copies come first.
function partitionsOf(run, isCompared) {
  const byHosts = new Map();
  for (const partition of listOf(run.status.partitions)) {
    const key = JSON.stringify([partition.copies, partition.hosts, partition.computed_by]);
    byHosts.set(key, [...(byHosts.get(key) ?? []), partition]);
  }
  const rows = [...byHosts.values()].sort(([a], [b]) => a.copies - b.copies);
  // `names` are the first ones of `count`.
  const named = (names, count = names.length) => (names.join(", ") || MISSING) + (count > names.length ? ` and ${count - names.length} more` : "");
  const columns = [
    ["Partitions", (row) => named(row.slice(0, PARTITIONS_NAMED).map(({ name }) => name), row.length)],
    ["Samples", (row) => countText(sum(row.map(({ samples }) => samples)))],
    ["Living copies", ([{ copies, max_copies: max }]) => el(`span.state.${copies === null ? "quiet" : copies === 0 ? "bad" : copies === 1 && max > 1 ? "warn" : "good"}`, copies > 0 ? countText(copies) : copies === 0 ? "none" : "unknown")],
    ["Held by", ([{ hosts, copies }]) => named(listOf(hosts), copies)],
    ["Computed by", ([{ computed_by: computing, copies }]) => named(listOf(computing)) + (listOf(computing).length === HOSTS_LISTED && copies > HOSTS_LISTED ? ", …" : "")],
  ];
  return rows.length > 0 && [isCompared && el("h3", runName(run)), tableOf(columns, rows)];
}

function showPartitions({ runs }) {
  section("partitions", "Partitioned data", null, runs.map((run) => partitionsOf(run, runs.length > 1)));
}

function showCode({ runs }) {
  section("code", "Saved traffic", resumeNote(runs), runs.map((run) => codeOf(run, runs.length > 1)));
}

function showStalls({ runs }) {
  byId("left-out-legend").hidden = !runs.some((run) => run.leftOut.size > 0);
  byId("stall-legend").hidden = !runs.some((run) => run.timeShares()?.slice(AWAY + 1).some(Boolean));
  const notes = [resumeNote(runs), runs.some((run) => run.stalls.length > STALLS_SHOWN) && `The last ${STALLS_SHOWN}`];
  section("stalls", "Stalls", notes.filter(Boolean).join(" · "),
    runs.map((run) => run.stalls.length > 0 && stallsOf(run, runs.length > 1)));
}

function showTime({ runs }) {
  const advice = (run) => run.status.advice && el("p.advice", sentence(run.status.advice));
  const single = (run, shares) => [
    timeBar(shares),
    el("div.shares", WORKER_STATES.map((name, i) => (i < AWAY || shares[i] > 0)
      && el("div", el("div.label", el(`i.${name}`), WORKER_STATE_WORDS[i]), bigValue(percentText(shares[i]))))),
    advice(run),
  ];
  const compared = (run, shares) => el("div.compared",
    el("div.ends", runName(run), el("span.note", WORKER_STATE_WORDS.flatMap((name, i) => (shares[i] > 0 ? `${percentText(shares[i])} ${name}` : [])).join(" · "))),
    timeBar(shares), advice(run));
  const known = runs.filter((run) => run.timeShares());
  const isSimulated = runs.some((run) => isNumber(run.summary?.wait_share_mean));
  section("time", "Time breakdown", isSimulated ? "Away includes the time without a batch to compute" : resumeNote(runs), known.map((run) => (runs.length > 1 ? compared : single)(run, run.timeShares())), stalenessCharts(runs));
}

function checkpointNote(run, isLive) {
  const { checkpoints, checkpoint_age_seconds: age } = run.status;
  if (isLive && isNumber(age)) return `Last checkpoint ${durationText(Math.round(age + run.staleSeconds))} ago`;
  if (isLive) return checkpoints === 0 && "No checkpoint yet";
  return checkpoints > 0 && `${plural(checkpoints, "checkpoint")}${run.figures.is_resumed ? " since the resume" : ""}`;
}

function showEvents({ runs, live }) {
  const events = runs.flatMap((run) => run.events.map((event) => ({ ...event, run }))).sort((a, b) => a.seconds - b.seconds);
  const item = ({ seconds, kind, text, run }) => el("li",
    el("time", clockText(seconds)), el(`span.state.${EVENT_TONES.get(kind) ?? "quiet"}`), el("span", runs.length > 1 && `${run.label}: `, sentence(text)));
  section("events", "Events", runs.length === 1 && checkpointNote(runs[0], live),
    events.length ? el("ol", { tabindex: 0, "aria-label": "Events, the newest first" }, events.slice(-EVENTS_SHOWN).reverse().map(item))
      : live && runs.length > 0 && el("p.empty", "Nothing has happened yet."));
}

function showResults({ runs }) {
  const tables = runs.map((run) => new Map(run.table));
  const names = [...new Set(tables.flatMap((table) => [...table.keys()]))];
  const cell = (table, name) => String(table.get(name) || MISSING);
  const losses = runs.flatMap((run) => run.losses.map((text) => el("li", runs.length > 1 && `${run.label}: `, sentence(text))));
  section("results", names.length || losses.length ? "Results" : "Configuration", null,
    names.length > 0 && (runs.length === 1
      ? el("dl", names.map((name) => el("div", el("dt", String(name)), el("dd", cell(tables[0], name)))))
      : el("div.scroll", { tabindex: 0 }, el("table.results",
        el("thead", el("tr", el("td"), runs.map((run) => el("th", { scope: "col" }, runName(run))))),
        el("tbody", names.map((name) => el("tr", el("th", { scope: "row" }, String(name)), tables.map((table) => el("td", cell(table, name))))))))),
    losses.length > 0 && [el("h3", "What went wrong"), el("ul", losses)],
    runs.map((run) => run.config && el("details", el("summary", runs.length > 1 ? `config.toml of ${run.label}` : "config.toml"), el("pre", String(run.config)))));
}
