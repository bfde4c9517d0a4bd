// This file shows the table of machines, with a row for each worker.

const ROWS_SHOWN = 8;

const machineCell = (_, { shown }) => [el(`span.state.${shown.tone}`, shown.name), el("div.note", shown.text)];

function memoryCell({ memory_bytes: used, memory_total_bytes: total }) {
  return [bytesText(used), total > 0 && el("span.note", ` of ${bytesText(total)}`)];
}

// Returns the columns that have a value for some worker. `value` sorts the rows, and `cell` shows a value that is known.
function machineColumns(run, isLive) {
  const mostShare = largest(run.workers.map((worker) => worker.samples_share ?? 0));
  const withUnit = (unit) => (value) => [numberText(value, 3), el("span.note", ` ${unit}`)];
  const speed = run.workers.some((worker) => isNumber(worker.samples_per_second)) ? "samples" : "steps";
  return [
    { name: "Machine", kind: "machine", value: (worker) => worker.rank, cell: machineCell },
    { name: "Device", kind: "text", value: (worker) => worker.device || null, cell: String },
    isLive && { name: "Speed", value: (worker) => worker[`${speed}_per_second`], cell: withUnit(`${speed}/s`) },
    !isLive && { name: "Steps", value: (worker) => worker.steps, cell: countText },
    { name: "Share of samples", kind: "bar", value: (worker) => worker.samples_share,
      cell: (share) => el("div.with-bar", el("span", percentText(share, run.workers.length > 12 ? 1 : 0)), meter(share / mostShare || 0)) },
    { name: "Waits", kind: "bar", value: (worker) => sharesOf(worker.seconds)?.[WAITING],
      cell: (share, worker) => el("div.with-bar", el("span", percentText(share)), timeBar(sharesOf(worker.seconds))) },
    run.field("lateness")?.some((worker) => worker.stalls > 0) && { name: "Stalls", value: (worker) => run.field("lateness")?.[worker.rank]?.stalls, cell: countText },
    { name: "Memory", value: (worker) => worker.memory_bytes, cell: (_, worker) => memoryCell(worker) },
    isNumber(run.field("bytes")?.saved) ? { name: "Pushed", value: (worker) => worker.pushed_bytes, cell: bytesText }
      : { name: "Sent", value: (worker) => worker.sent_bytes, cell: bytesText },
    { name: "Received", value: (worker) => worker.received_bytes, cell: bytesText },
    isLive && { name: "Last seen", value: (worker) => worker.heard_seconds,
      cell: (seconds) => (seconds + run.staleSeconds < 2 ? "just now" : `${durationText(Math.round(seconds + run.staleSeconds))} ago`) },
  ].filter((column) => column && run.workers.some((worker) => isShown(column.value(worker))));
}

class Machines {
  order = null;  // {name, sign} once the reader has sorted the table.
  showsAll = false;
  chosen = null;  // The index of a run once the reader has chosen it.

  change(state) {
    this.show(Object.assign(this, state).page);
  }

  show(page) {
    this.page = page;
    const runs = page.runs.filter((run) => run.workers.length);
    const counts = runs.map((run) => run.workers.length);
    const run = runs[this.chosen ?? counts.indexOf(largest(counts))];
    const tab = (each, chosen) => el("button", { "aria-pressed": String(each === run), onclick: () => this.change({ chosen }) }, runName(each));
    const tabs = page.runs.length > 1 && el("span.group", { role: "group", "aria-label": "Run" }, runs.map(tab));
    section("machines", "Machines", tabs, run && this.table(run),
      run?.figures.is_resumed && el("p.note", "The workers' totals count since the resume."),
      run?.status.servers_compute_on && el("p.note", sentence(`the servers compute on ${run.status.servers_compute_on}`)));
  }

  table(run) {
    const columns = machineColumns(run, !run.state.over);
    const isLong = run.workers.length > 1.5 * ROWS_SHOWN;
    const order = this.order ?? { name: isLong ? "Waits" : "Machine", sign: 1 };
    const valueOf = columns.find((column) => column.name === order.name)?.value ?? ((worker) => worker.rank);
    const workers = [...run.workers].sort((a, b) => {
      const [x, y] = [valueOf(a), valueOf(b)];
      return isShown(y) - isShown(x) || order.sign * ((x > y) - (x < y));
    });
    const heading = ({ name, kind = "number" }) => el(`th.${kind}`,
      { scope: "col", "aria-sort": name === order.name && (order.sign > 0 ? "ascending" : "descending") },
      el("button", { onclick: () => this.change({ order: { name, sign: name === order.name ? -order.sign : 1 } }) }, name));
    const row = (worker) => el(worker.shown.absent ? "tr.absent" : "tr", columns.map(({ name, kind = "number", value, cell }) =>
      el(`td.${kind}`, { "data-name": name }, isShown(value(worker)) ? cell(value(worker), worker) : MISSING)));
    return [
      el("div.scroll", el("table.machines",
        el("thead", el("tr", columns.map(heading))),
        el("tbody", (isLong && !this.showsAll ? workers.slice(0, ROWS_SHOWN) : workers).map(row)))),
      isLong && el("button.more", { onclick: () => this.change({ showsAll: !this.showsAll }) },
        this.showsAll ? "Show fewer" : `Show all ${workers.length} workers`),
    ];
  }
}
