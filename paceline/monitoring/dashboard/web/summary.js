// This file shows the top of the page: the state of a run or a comparison of several, and the alerts.

const NO_CONNECTION = { text: "No connection", tone: "warn" };
const ALERTS_SHOWN = 4;
const MAX_CARDS_PER_ROW = 5;
const VERDICTS = new Map([
  ["same", "Same as one machine"], ["similar", "Similar to one machine"], ["unchecked", "Unchecked"], ["different", "Different from one machine"],
]);
const MODE_NAMES = new Map([
  ["alone", "One worker alone"], ["synchronous", "Synchronous data-parallel"], ["local", "Local SGD"],
]);

const isGrave = (alert) => ["lost", "loss", "checkpoint", "partition", "holder", "majority"].includes(alert.kind);
const isSilent = (run) => run.state.name === "overdue";

// Of a simulation in which only some seeds have reached the target.
const partlyAtTarget = ({ summary }) => summary?.partly_at_target && `target after ${durationText(summary.partly_at_target.seconds)} in ${summary.partly_at_target.seeds}`;

function subtitle(run, seeds) {
  const { model, data, servers, seed, resumed } = run.summary ?? {};
  const present = run.workers.filter((worker) => worker.present !== false && worker.state !== "unknown").length;
  const all = run.workers.length || run.summary?.workers;
  return [
    model && (data ? `${model} on ${data}` : model),
    all > 0 && (run.state.over || present === all ? plural(all, "worker") : `${present} of ${plural(all, "worker")}`),
    servers > 0 && plural(servers, "server"),
    seeds.means ?? (isNumber(seed) && `seed ${seed}`),
    resumed && "resumed",
  ].filter(Boolean).join(" · ");
}

// Shows the units of a text such as "5 min 3 s" smaller than its numbers.
const bigValue = (text) => el(text === MISSING ? "div.value.missing" : "div.value", text.split(/( [a-z/]+|[%×])/).map((part, i) => (i % 2 ? el("small", part) : part)));
const figure = (name, value, note) => el("div.figure", el("div.label", name), bigValue(value), el("div.note", note));

function runSummary(run, page) {
  const { step, total_steps: total, progress, seconds_left: left } = run.status;
  const hasEnded = run.state.over;
  const { name: stateName, text: state, tone, calm: isCalm } = page.trouble && !hasEnded ? NO_CONNECTION : run.state;
  const isCurrent = !hasEnded && (stateName === "training" || tone !== "warn");
  const { seconds, own_seconds: ownSeconds, throughput, throughput_unit: unit, speedup, speedup_is_bound: isBound, waiting } = run.figures;
  const target = isNumber(run.summary?.seconds_to_target)
    ? `target after ${run.summary.target_problem ? "at most " : ""}${durationText(run.summary.seconds_to_target)}` : partlyAtTarget(run);
  const earlyStop = run.field("early_stop");
  const time = run.field("time");
  const reason = run.field("reason");
  // The reason describes the lasting plan, and the mode may differ from it during a stall.
  const behind = run.workers.filter((worker) => worker.shown.behind).length;
  const mode = behind > 0 ? `${plural(behind, "worker")} behind` : MODE_NAMES.get(run.field("mode"));
  const chips = [run.field("policy") ?? (reason && mode), run.field("code")]
    .filter((name) => name && name !== "none").map((name) => el("span.chip", String(name)));
  const steps = isNumber(step) && `step ${countText(step)}${isNumber(total) ? ` of ${countText(total)}` : ""}`;
  const verdict = VERDICTS.get(run.field("verdict"));
  return el("div.card.hero",
    el("div.head", el(`h1.state.${tone}`, state), !reason && chips, el("span.note", subtitle(run, page.seeds)), isCalm && el("span.calm", "✓ No alerts")),
    el("div.figures",
      isNumber(speedup) ? figure(isBound ? "Speed-up, at most" : "Speed-up", `${speedup.toFixed(2)}×`, "estimated, vs. the fastest machine alone")
        : figure("Waiting", percentText(waiting), "of all workers' time"),
      isNumber(progress) ? figure("Progress", percentText(Math.floor(100 * progress + 1e-9) / 100), steps)
        : figure("Steps", countText(step), !hasEnded && step > 0 && sentence("`paceline.epochs(n)` tells the total")),
      hasEnded ? figure("Training time", durationText(seconds), isNumber(ownSeconds) ? `${durationText(ownSeconds)} since the resume` : run.figures.lacks_earlier ? "since the resume" : target)
        : figure("ETA", isCurrent && isNumber(left) ? durationText(Math.ceil(left)) : MISSING, seconds > 0 && `${durationText(Math.round(seconds))} so far`),
      (hasEnded || isCurrent) && isNumber(throughput) ? figure("Throughput", numberText(throughput, 3), `${unit}/s`) : figure("Throughput", MISSING)),
    isNumber(progress) && el("div.progress", { role: "progressbar", "aria-label": "Progress", "aria-valuenow": Math.floor(100 * progress) }, meter(progress)),
    Boolean(earlyStop) && el("p.choice", el("span.chip.good", "Early stop"), el("span", sentence(earlyStop))),
    reason && el("p.choice", chips, el("span", sentence(reason))),
    Boolean(time?.text) && el("p.choice", el("span.chip", "Time"), el("span", sentence(time.text))),
    Boolean(verdict) && el("p.choice", el(isBound ? "span.chip.warn" : "span.chip", verdict),
      ["differences", "unchecked"].flatMap((name) => listOf(run.field(name))).map(({ text }) => [sentence(text), " "])));
}

// Returns how to show the measure by which the runs are ranked. Runs without a common one show their training times.
function measureOf({ runs, ranking }) {
  if (!ranking.measure) return { values: runs.map((run) => run.figures.seconds), text: durationText, note: "training time" };
  if (ranking.measure !== "seconds_to_target") {
    return { values: ranking.values, text: numberText, note: ranking.measure.replace("_per_second", "/s") };
  }
  const text = orMissing((seconds) => (seconds < 1000 ? `${numberText(seconds, 3)} s` : durationText(seconds)));
  return { values: ranking.values, text, note: `to ${percentText(runs[0].summary.target_accuracy, 1)} accuracy`, missing: "did not reach the target" };
}

function comparisonSummary(page) {
  const { runs, description, seeds } = page;
  const measure = measureOf(page);
  const winners = listOf(page.ranking.winners);
  const entry = (run, i) => {
    const value = measure.values[i];
    const shares = !seeds.means && run.timeShares();
    return el("div.figure",
      el("div.label", runName(run), winners.includes(i) && el("span.chip.good", winners.length > 1 ? "tie" : "fastest")),
      bigValue(measure.text(value)),
      el("div.note", (!isNumber(value) && measure.missing && (partlyAtTarget(run) ?? measure.missing)) || measure.note),
      shares && timeBar(shares),
      isNumber(run.figures.waiting) && el("div.note", `waits ${percentText(run.figures.waiting)} of the time`));
  };
  const common = new Set(runs.map((run) => subtitle(run, seeds))).size === 1 && subtitle(runs[0], seeds);
  const cards = el("div.figures.runs", runs.map(entry));
  const rows = Math.ceil(runs.length / MAX_CARDS_PER_ROW);
  cards.style.setProperty("--columns", Math.ceil(runs.length / rows));
  return el("div.card.hero",
    el("div.head", el("h1", `${runs.length} runs compared`), el("span.note", common)),
    description !== "" && el("p.description", description),
    cards);
}

function showSummary(page) {
  const { runs } = page;
  fill(byId("summary"), runs.length === 1 ? runSummary(runs[0], page) : runs.length > 1 && comparisonSummary(page));
  if (page.seeds.details) document.body.style.setProperty("--seed", JSON.stringify(` · ${page.seeds.details}`));
  fill(byId("run-name"), runs.length === 1 && runs[0].name);
  const progress = page.live && isNumber(runs[0]?.status.progress) && percentText(Math.floor(100 * runs[0].status.progress + 1e-9) / 100);
  document.title = [progress, runs.length === 1 ? runs[0].name : runs.map((run) => run.label).join(" vs "), "Paceline"].filter(Boolean).join(" · ");
}

const banner = (tone, text, fix, note) =>
  el(`div.banner.${tone}`, el("div", el("p.what", sentence(text)), fix && el("p.fix", sentence(fix))), note && el("span.note", note));

function showNotices(page) {
  const silent = !page.trouble && page.live && page.runs.find(isSilent);
  fill(byId("notices"),
    page.trouble && banner("warn", ...page.trouble),
    silent && banner("warn", "The coordinator is silent", "The dashboard shows the last known state. It goes on when the coordinator is back.",
      `for ${durationText(Math.round(silent.staleSeconds))}`),
    page.answer && banner(...page.answer),
    page.problems.map((problem) => banner("warn", String(problem))));
}

function showAlerts({ runs }) {
  const active = [];
  const past = [];
  for (const run of runs) {
    const note = ({ machine, seconds } = {}) => [runs.length > 1 && run.label, machine, isNumber(seconds) && `at ${clockText(seconds)}`].filter(Boolean).join(", ");
    const error = run.summary?.error;
    if (error) active.push(banner("bad", error.where ? `${error.where}: ${error.what}` : error.what, error.fix, note()));
    else if (run.status.failure) active.push(banner("bad", run.status.failure, null, note()));
    for (const problem of ["best_problem", "target_problem", "optimizer_problem"]) {
      if (run.summary?.[problem]) active.push(banner("warn", run.summary[problem], null, note()));
    }
    for (const alert of [...run.alerts].sort((a, b) => isGrave(b) - isGrave(a) || b.seconds - a.seconds)) {
      if (alert.active === false) past.push(banner("quiet", alert.text, null, note(alert)));
      else active.push(banner(isGrave(alert) ? "bad" : "warn", alert.text, alert.fix, note(alert)));
    }
  }
  const more = active.slice(ALERTS_SHOWN);
  fill(byId("alerts"), active.slice(0, ALERTS_SHOWN),
    more.length > 0 && el("details", el("summary", plural(more.length, "more alert")), more),
    past.length > 0 && el("details", el("summary", plural(past.length, "earlier alert")), past));
}
