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

function subtitle(run) {
  const { model, data, servers, seed, resumed } = run.summary ?? {};
  const present = run.workers.filter((worker) => worker.present !== false && worker.state !== "unknown").length;
  const all = run.workers.length || run.summary?.workers;
  return [
    model && (data ? `${model} on ${data}` : model),
    all > 0 && (run.state.over || present === all ? plural(all, "worker") : `${present} of ${plural(all, "worker")}`),
    servers > 0 && plural(servers, "server"),
    isNumber(seed) && `seed ${seed}`,
    resumed && "resumed",
  ].filter(Boolean).join(" · ");
}

// Shows the units of a text such as "5 min 3 s" smaller than its numbers.
const bigValue = (text) => el(text === MISSING ? "div.value.missing" : "div.value", text.split(/( [a-z/]+|[%×])/).map((part, i) => (i % 2 ? el("small", part) : part)));
const figure = (name, value, note) => el("div.figure", el("div.label", name), bigValue(value), el("div.note", note));

// Returns the mean samples or batches/s, or NaN. A resumed run's counts include the earlier runs, and its time does not.
function meanRate(summary, unit) {
  const own = summary?.ledger?.before ? 1 - summary.ledger.before / summary.ledger.trained : 1;
  return summary?.[`${unit}_per_second`] ?? (own * (summary?.[unit] ?? NaN)) / summary?.seconds;
}

function speedFigure(run) {
  const samples = run.summary ? meanRate(run.summary, "samples") : run.status.samples_per_second;
  if (isNumber(samples)) return figure("Throughput", numberText(samples, 3), "samples/s");
  const batches = run.summary ? meanRate(run.summary, "batches") : run.status.steps_per_second;
  return figure("Throughput", numberText(batches, 3), run.field("mode") ? "steps/s" : "batches/s");
}

function runSummary(run, page) {
  const { step, total_steps: total, progress, seconds_left: left } = run.status;
  const hasEnded = run.state.over;
  const { text: state, tone, calm: isCalm } = page.trouble && !hasEnded ? NO_CONNECTION : run.state;
  const isCurrent = !hasEnded && tone !== "warn";
  const speedup = run.field("speedup");
  const seconds = run.trainingSeconds;
  const time = run.field("time");
  const reason = run.field("reason");
  // The reason describes the lasting plan, and the mode may differ from it during a stall.
  const behind = run.workers.filter((worker) => worker.shown.behind).length;
  const mode = behind > 0 ? `${plural(behind, "worker")} behind` : MODE_NAMES.get(run.field("mode"));
  const chips = [run.field("policy") ?? (reason && mode), run.field("code")]
    .filter((name) => name && name !== "none").map((name) => el("span.chip", String(name)));
  const steps = isNumber(step) && `step ${countText(step)}${isNumber(total) ? ` of ${countText(total)}` : ""}`;
  const waiting = run.timeShares()?.[WAITING];
  const verdict = run.field("mode") && VERDICTS.get(run.field("verdict"));
  const learnsAsAlone = run.field("exact") === true || run.field("verdict") === "similar";
  return el("div.card.hero",
    el("div.head", el(`h1.state.${tone}`, state), !reason && chips, el("span.note", subtitle(run)), isCalm && el("span.calm", "✓ No alerts")),
    el("div.figures",
      isNumber(speedup) || (!hasEnded && listOf(run.status.partitions).length === 0)
        ? figure(!learnsAsAlone && isNumber(speedup) ? "Speed-up, at most" : "Speed-up",
          isNumber(speedup) ? `${speedup.toFixed(2)}×` : MISSING, "estimated, vs. the fastest machine alone")
        : figure("Waiting", percentText(waiting), "of all workers' time"),
      isNumber(progress) ? figure("Progress", percentText(Math.floor(100 * progress + 1e-9) / 100), steps)
        : figure("Steps", countText(step), !hasEnded && step > 0 && sentence("`paceline.epochs(n)` tells the total")),
      hasEnded ? figure("Training time", durationText(seconds), isNumber(run.summary?.seconds_to_target) && `target after ${run.summary.target_problem ? "at most " : ""}${durationText(run.summary.seconds_to_target)}`)
        : figure("ETA", isCurrent && isNumber(left) ? durationText(Math.ceil(left)) : MISSING, seconds > 0 && `${durationText(Math.round(seconds))} so far`),
      hasEnded || isCurrent ? speedFigure(run) : figure("Throughput", MISSING)),
    isNumber(progress) && el("div.progress", { role: "progressbar", "aria-label": "Progress", "aria-valuenow": Math.floor(100 * progress) }, meter(progress)),
    reason && el("p.choice", chips, el("span", sentence(reason))),
    Boolean(time?.text) && el("p.choice", el("span.chip", "Time"), el("span", sentence(time.text))),
    Boolean(verdict) && el("p.choice", el(learnsAsAlone ? "span.chip" : "span.chip.warn", verdict),
      ["differences", "unchecked"].flatMap((name) => listOf(run.field(name))).map(({ text }) => [sentence(text), " "])));
}

// Returns the best measure that the runs have in common.
function measureOf(runs) {
  const of = (name) => (run) => run.summary?.[name];
  const rate = (value) => numberText(value, 3);
  if (runs.some((run) => isNumber(run.summary?.seconds_to_target)) && new Set(runs.map(of("target_accuracy"))).size === 1) {
    const text = (seconds) => (seconds < 1000 ? `${numberText(seconds, 3)} s` : durationText(seconds));
    return { value: of("seconds_to_target"), text, note: `to ${percentText(runs[0].summary.target_accuracy, 1)} accuracy`, sign: -1 };
  }
  for (const unit of ["samples", "batches"]) {
    const value = (run) => meanRate(run.summary, unit);
    const word = unit === "batches" && runs.every(of("mode")) ? "steps" : unit;
    if (runs.every((run) => isNumber(value(run)))) return { value, text: rate, note: `${word}/s`, sign: 1 };
  }
  return { value: (run) => run.seconds, text: durationText, note: "training time", sign: 0 };
}

function comparisonSummary({ runs, description }) {
  const measure = measureOf(runs);
  const scores = runs.map((run) => (isNumber(measure.value(run)) ? measure.sign * measure.value(run) : -Infinity));
  const isBest = (i) => scores[i] === largest(scores) && scores[i] > smallest(scores);
  const entry = (run, i) => {
    const value = measure.value(run);
    const shares = run.timeShares();
    return el("div.figure",
      el("div.label", runName(run), isBest(i) && el("span.chip.good", "fastest")),
      bigValue(isNumber(value) ? measure.text(value) : MISSING),
      el("div.note", isNumber(value) || measure.sign >= 0 ? measure.note : "did not reach the target"),
      shares && [timeBar(shares), el("div.note", `waits ${percentText(shares[WAITING])} of the time`)]);
  };
  const common = new Set(runs.map(subtitle)).size === 1 && subtitle(runs[0]);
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
    const note = (seconds) => [runs.length > 1 && run.label, isNumber(seconds) && `at ${clockText(seconds)}`].filter(Boolean).join(", ");
    const error = run.summary?.error;
    if (error) active.push(banner("bad", error.where ? `${error.where}: ${error.what}` : error.what, error.fix, note()));
    for (const problem of ["best_problem", "target_problem", "optimizer_problem"]) {
      if (run.summary?.[problem]) active.push(banner("warn", run.summary[problem], null, note()));
    }
    for (const alert of [...listOf(run.status.alerts ?? run.summary?.alerts)].sort((a, b) => isGrave(b) - isGrave(a) || b.at_seconds - a.at_seconds)) {
      if (alert.active === false) past.push(banner("quiet", alert.text, null, note(alert.at_seconds)));
      else active.push(banner(isGrave(alert) ? "bad" : "warn", alert.text, alert.fix, note(alert.at_seconds)));
    }
  }
  const more = active.slice(ALERTS_SHOWN);
  fill(byId("alerts"), active.slice(0, ALERTS_SHOWN),
    more.length > 0 && el("details", el("summary", plural(more.length, "more alert")), more),
    past.length > 0 && el("details", el("summary", plural(past.length, "earlier alert")), past));
}
