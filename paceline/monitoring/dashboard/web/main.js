// This file starts the page. A report has its data inside. A live page asks its server once a second.

const POLL_MS = 1000;
const REQUEST_TIMEOUT_MS = 10000;
const ANSWER_SHOWN_MS = 6000;

// `trouble` says why the page gets no data, and `answer` what became of the reader's last request.
const page = { live: true, runs: [], actions: [], description: "", ranking: {}, seeds: {}, problems: [], trouble: null, answer: null };
const laneWindow = new Lanes();
const parts = [new Curves(), laneWindow, new Machines()];

function render() {
  for (const action of ["save", "stop"]) byId(action).hidden = !page.live || Boolean(page.trouble) || !page.actions.includes(action);
  const painters = [showNotices, showSummary, showAlerts, ...parts.map((part) => part.show.bind(part)), showPartitions, showCode, showStalls, showTime, showEvents, showResults];
  for (const paint of painters) {
    try {
      paint(page);
    } catch (error) {
      console.error(error); // Data that one section cannot show must not hide the other sections.
    }
  }
}

function accept(data) {
  page.live = data.live === true;
  page.actions = listOf(data.actions);
  page.description = String(data.description ?? "");
  page.ranking = data.ranking ?? {};
  page.seeds = data.seeds ?? {};
  page.problems = listOf(data.problems);
  page.runs = listOf(data.runs).map((entry, i) => {
    const run = page.runs[i]?.name === entry.name ? page.runs[i] : new Run(i);
    run.update(entry);
    return run;
  });
}

function request(path, method = "GET") {
  const token = new URLSearchParams(location.search).get("token") ?? "";
  const headers = { Authorization: `Bearer ${encodeURIComponent(token)}` };
  return fetch(path, { method, headers, cache: "no-store", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
}

async function refresh() {
  const since = page.runs[0]?.detail?.[1];
  try {
    const response = await request(isNumber(since) ? `data?since=${since}` : "data");
    if (response.status === 401 || response.status === 403) {
      page.trouble = ["The server does not accept this dashboard's token", "Open the whole address that `paceline run` or `paceline watch` has printed."];
    } else {
      if (!response.ok) throw new Error(response.statusText);
      accept(await response.json());
      page.trouble = null;
    }
  } catch {
    page.trouble = ["Paceline does not answer", "The dashboard shows the last known state and keeps trying. If the run has ended, `paceline watch` shows it again."];
  }
  render();
}

async function poll() {
  await refresh(); // Also in a hidden tab, because the server ends with the run.
  if (page.live) setTimeout(poll, POLL_MS);
}

// Asks the run to save or to stop, and shows the answer for a while.
async function ask(action, done) {
  const response = await request(action, "POST").catch(() => null);
  const why = response?.ok === false && (await response.text().catch(() => ""));
  const answer = response?.ok ? ["good", done] : ["bad", `The run did not ${action}`, why ? why.trim().slice(0, 300) : "Paceline does not answer."];
  page.answer = answer;
  showNotices(page);
  setTimeout(() => {
    if (page.answer === answer) page.answer = null;
    showNotices(page);
  }, ANSWER_SHOWN_MS);
}

byId("save").onclick = () => ask("save", "The run writes a checkpoint");
byId("stop").onclick = () => confirm("Stop this run? It saves the model first.") && ask("stop", "The run saves its model and stops");
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", render);
addEventListener("scroll", hideTooltip, { passive: true });

if (byId("data").textContent) {
  accept({ ...JSON.parse(byId("data").textContent), live: false });
  render();
} else {
  poll();
}
