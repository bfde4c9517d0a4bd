"""The parts of `make bench` that could publish a wrong result silently."""

import importlib
import itertools
import json
import runpy
import sys
import types

import pytest
import torch
from conftest import ROOT


@pytest.fixture
def load(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "bench")
    monkeypatch.syspath_prepend(ROOT / "bench/fleet")
    return importlib.import_module


def runs_of(seconds, *losses):
    return [{"seconds": seconds, "loss": loss, "seed": seed} for seed, loss in enumerate(losses, 1)]


def test_a_higher_loss_costs_credit_and_the_tables_show_a_defeat(load):
    overview, row = load("overview"), load("rows").ROWS["real"]
    ddp, lockstep, elastic = row.methods.values()
    results = load("results").Results(
        {
            row.alone.key: [run for seconds in (30, 20, 21) for run in runs_of(seconds, 2)],
            row.alone.reference(90).key: runs_of(1, 2.5),
            ddp.key: runs_of(12, 1.5),
            lockstep.key: [{"error": "timeout", "seed": 1}],
            elastic.key: runs_of(10.5, 2.5),
        }
    )
    assert overview.table(row, results).splitlines()[2:] == [
        "| one machine | 21.0 (3 runs, 20.0 to 30.0) | 2.000 | 1.00x |",
        "| DDP | 12.0 | 1.500 | 1.75x |",
        "| lockstep (default) | (1 failed) |  | failed |",
        "| ElasticBSP | 10.5 | 2.500 | 1.50x (75%) |",
    ]
    assert overview.is_beaten(row, results)
    results.runs[ddp.key] = runs_of(15, 1.5)
    assert not overview.is_beaten(row, results)


def test_several_seeds_are_credited_by_their_mean_loss(load):
    row = load("rows").ROWS["long"]
    asp, dssp, elastic = (row.methods[name] for name in ("ASP", "DynamicSSP", "ElasticBSP"))
    results = load("results").Results(
        {
            row.alone.key: runs_of(60, 1.9),
            row.reference.key: runs_of(5, 1.9, 1.9, 2.2),
            asp.reference(375).key: runs_of(4, 2.1, 2.1, 2.4),
            asp.key: runs_of(20, 2, 2, 2),
            dssp.key: runs_of(20, 2, 2, 2),
            elastic.key: runs_of(22.5, 1.9, 2.1, 2.6),
        }
    )
    lines = load("overview").table(row, results).splitlines()
    assert "| one machine | 60.0 | 2.000 (1.900, 1.900, 2.200) | 1.00x |" in lines
    assert "| ElasticBSP | 22.5 (3 runs) | 2.200 (1.900, 2.100, 2.600) | 2.00x (75%) |" in lines


def test_a_resume_repeats_only_the_seed_that_failed(load, monkeypatch, tmp_path):
    row, saved = load("rows").ROWS["long"], load("results")
    cell, measured = row.methods["ASP"], []

    def measure(cell, seed):
        measured.append((cell, seed))
        return {"seconds": 20, "loss": 2}

    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(load("measure"), "measure", measure)
    runs = runs_of(20, 2, 2, 2)
    runs[1] = {"error": "timeout", "seed": 2}
    results = saved.Results({cell.key: runs, row.reference.key: runs_of(5, 2, 2, 2)})
    assert results.speedup_text(cell) == "failed"
    runpy.run_path(str(ROOT / "bench/fleet/__main__.py"))["measure_rounds"]([cell], 1, results)
    assert measured == [(cell, 2), (row.alone, 1)]


def test_the_long_job_has_the_best_learning_rate_of_one_machine(load):
    tune, lr = load("tune"), load("rows").LONG_JOB.lr
    assert lr == tune.best_learning_rate(), "run bench/fleet/tune.py"
    assert min(tune.saved_losses()) < lr < max(tune.saved_losses())
    assert f"the peak learning rate {lr}," in (ROOT / load("overview").PAGE).read_text()


def test_the_long_job_never_trains_on_its_held_out_text(load):
    torch.manual_seed(1)
    held_out, training = load("job").load_texts(load("rows").LONG_JOB)
    trained = set(map(bytes, training.tolist()))
    assert len(held_out) > 500
    assert not [text for text in map(bytes, held_out.tolist()) if text in trained]


def test_a_failed_run_loses_no_other_and_a_resume_repeats_only_that_run(load, monkeypatch, tmp_path):
    row, saved = load("rows").ROWS["real"], load("results")
    ddp, lockstep, elastic = row.methods.values()
    measured = []

    def measure(cell, seed):
        measured.append(cell)
        return (
            {"error": "timeout"} if cell == ddp else {"seconds": 1, "loss": 2 if cell == elastic else 120 / cell.steps}
        )

    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(load("measure"), "measure", measure)
    measure_rounds = runpy.run_path(str(ROOT / "bench/fleet/__main__.py"))["measure_rounds"]
    cells = [row.alone, ddp, lockstep, elastic]
    measure_rounds(cells, 1, saved.Results({}))
    measure_rounds(cells, 1, saved.Results.load())
    assert measured == [*cells, elastic.reference(90), elastic.reference(60), ddp]
    assert saved.Results.load().speedup(elastic) == 0.5


def test_the_chart_gets_three_runs_per_bar_despite_an_interruption(load, monkeypatch, tmp_path):
    saved, measured = load("results"), []
    old = saved.Results.load()
    bars = old.chart_cells()
    ours = [cell for panel in load("rows").CHART for cell in panel.methods.values()]

    def interrupt(cell, seed):
        raise KeyboardInterrupt

    def measure(cell, seed):
        measured.append(cell)
        return {"seconds": 1, "loss": 2}

    def bench(measure, *options):
        monkeypatch.setattr(load("measure"), "measure", measure)
        monkeypatch.setattr(sys, "argv", ["fleet", "--chart", "--rounds", "3", *options])
        runpy.run_path(str(ROOT / "bench/fleet/__main__.py"))["main"]()

    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(load("overview"), "publish", load("overview").sections)
    old.save()
    with pytest.raises(KeyboardInterrupt):
        bench(interrupt)
    bench(measure, "--resume")

    assert [cell for cell in measured if cell in ours] == [*ours, *reversed(ours), *ours]
    new = saved.Results.load()
    assert new.chart_cells() == bars
    for key in old.runs.keys() - {cell.key for cell in ours}:
        assert new.runs[key][: len(old.runs[key])] == old.runs[key]
    assert "Each bar shows the median of 3 runs" in load("overview").caption(new)


@pytest.mark.parametrize("winner", ["DDP, PowerSGD", "Streaming DiLoCo", "PyTorch's local SGD"])
def test_the_chart_and_the_summary_show_the_strongest_rival(load, winner):
    rows = load("rows")
    row = rows.ROWS["sites"]
    runs = {cell.key: runs_of(5 if name == winner else 10, 2) for name, cell in row.methods.items()}
    results = load("results").Results(runs | {row.alone.key: runs_of(20, 2)})
    (panel,) = (panel for panel in rows.CHART if panel.row == row)
    assert list(results.bars_of(panel)) == [winner, *panel.methods]
    assert load("overview").is_beaten(row, results)


def test_an_interrupted_search_continues_and_its_best_run_counts_for_the_row(load, monkeypatch, tmp_path):
    rows, saved, settings, tuner = load("rows"), load("results"), load("rival_settings"), load("tune_rivals")
    (search,) = settings.SEARCHES["long_sites"]
    row, measured = rows.ROWS["long_sites"], []
    rival = row.methods[search.name]

    def measure(cell, seed):
        measured.append(cell)
        if len(measured) == 3:
            raise KeyboardInterrupt
        if "--period 20 " in cell.options:
            return {"seconds": 10, "loss": 9}  # It is the fastest, but learns nothing.
        if "--outer-momentum 0.9" in cell.options:
            return {"error": "timeout"}
        return {"seconds": 15 if "--lr 0.012" in cell.options else 20, "loss": 2}

    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(settings, "PATH", tmp_path / "rival_tuning.json")
    monkeypatch.setattr(tuner, "measure", measure)
    settings.PATH.write_text("{}")
    references = {rival.reference(steps).key: runs_of(1, 2) for steps in (500, 375, 250, 150, 75, 25)}
    results = saved.Results(references | {row.alone.key: runs_of(60, 2)})
    with pytest.raises(KeyboardInterrupt):
        tuner.tune(search, rival, results)
    assert tuner.tune(search, rival, results) == 1

    assert len(measured) == len(set(measured)) + 1
    trials = search.saved_trials(rival.key_with)
    assert [(*setting, trial["speedup"]) for setting, trial in trials.items()] == [
        (50, 0.024, False, 3),
        (20, 0.024, False, 0),
        (100, 0.024, False, 3),
        (50, 0.012, False, 4),
        (50, 0.006, False, 3),
        (50, 0.012, True, 0),
    ]
    ((_, fields),) = rows.tuned_rivals("long_sites", rows.LONG_SITES)
    assert saved.Results.load().runs[rival._replace(**fields).key] == runs_of(15, 2)


def test_the_rivals_synchronize_in_their_last_step(load):
    for name, searches in load("rival_settings").SEARCHES.items():
        steps = load("rows").ROWS[name].alone.steps
        periods = [
            value for search in searches for axis in search.axes if axis.field == "period" for value in axis.values
        ]
        assert not [period for period in periods if steps % period]


def test_the_fragments_of_diloco_hold_each_weight_once(load):
    model = load("job").Transformer(width=128, context=16, layers=4)
    first, second = (list(fragment.parameters()) for fragment in load("rivals").fragments_of(model))
    assert list(map(id, first + second)) == list(map(id, model.parameters()))
    assert sum(map(torch.numel, first)) == pytest.approx(sum(map(torch.numel, second)), rel=0.1)


def test_a_pass_takes_the_time_of_its_device(load, monkeypatch):
    waits = []
    monkeypatch.setattr(
        load("device"), "time", types.SimpleNamespace(monotonic=lambda: sum(waits), sleep=waits.append)
    )
    layers = torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.Linear(1, 1))
    load("device").PacedDevice(load("rows").Cell(slowdowns=(1, 2), fixed_cost=0.4), 1, 0).attach(layers)
    waits.append(5)  # An idle device saves no time for later.
    loss = layers(torch.ones(12, 1, requires_grad=True)).sum()
    waits.append(5)
    loss.backward()
    assert sum(waits) == pytest.approx(10 + 2 * 0.3 * (0.4 + 0.6 / 2))


@pytest.mark.parametrize("name", ["four", "fixed", "large", "long"])
def test_no_shares_are_faster_than_the_hand_tuned_ones(load, name):
    cell, batch = load("rows").ROWS[name].methods["DDP, hand-tuned shares"], load("rows").BATCH
    devices = [load("device").PacedDevice(cell, host, 0) for host in range(len(cell.slowdowns))]
    seconds = {
        shares: max(device.seconds_for(share) for device, share in zip(devices, shares))
        for shares in itertools.product(range(1, batch), repeat=len(devices))
        if sum(shares) == batch
    }
    assert seconds[tuple(map(int, cell.options.split()[1:]))] == pytest.approx(min(seconds.values()))


def test_the_ranks_of_ddp_train_equal_parts_of_the_partitioned_batches(load):
    job, size, steps = load("partitioned_job"), 9000, 40
    ranks = [job.batches_of_rank(size, steps, rank) for rank in range(6)]
    for batch, *parts in zip(job.batches_of_run(size, steps), *ranks, strict=True):
        assert [len(part) for part in parts] == [32] * 6  # DDP gives each rank the same weight.
        assert sorted(rank * size + index for rank, part in enumerate(parts) for index in part) == sorted(batch)


def weights_of(model):
    return sum(map(torch.numel, model.parameters()))


def test_the_titles_name_the_sizes_of_the_models(load):
    rows = load("rows")
    with torch.device("meta"):
        for row in rows.REAL_SIZE_ROWS.values():
            model = load("real_size_job").IdleGpt(row.alone.width, row.alone.layers)
            assert row.title.startswith(f"{weights_of(model) / 1e6:.0f} million weights")
        assert weights_of(model) == 124_439_808  # GPT-2.
        for job in (panel.row.alone for panel in rows.CHART if panel.row.alone.tool == "python"):
            model = load("job").Transformer(job.width, job.context, job.layers)
            assert f"{weights_of(model) / 1e6:.1f} million weights" == rows.CHART_WEIGHTS


def test_the_model_of_real_size_neither_computes_nor_copies_a_gradient(load):
    model = load("real_size_job").IdleGpt(width=4, layers=2)
    for _ in range(2):
        model.zero_grad()
        model(torch.ones(3)).backward()
        ready = [gradient.data_ptr() for layer in (model.embeddings, *model.layers) for gradient in layer.gradients]
        assert [weight.grad.data_ptr() for weight in model.parameters()] == ready


@pytest.mark.parametrize("has_autocast", [False, True])
def test_the_model_of_real_size_has_the_types_of_a_real_one(load, has_autocast):
    model, types = load("real_size_job").IdleGpt(width=4, layers=1), []
    model.layers[0].register_forward_hook(lambda _, __, output: types.append(output.dtype))
    with torch.autocast("cpu", torch.bfloat16, enabled=has_autocast):
        loss = model(torch.ones(3))
    loss.backward()
    assert types == [torch.bfloat16 if has_autocast else torch.float32]
    assert {weight.grad.dtype for weight in model.parameters()} == {torch.float32}


@pytest.mark.parametrize("samples, seconds, backward", [(96, 1.6, 0.8 / 3), (36, 0.6, 0.8 / 3), (12, 0.2, 0.4 / 3)])
def test_only_the_last_micro_batch_has_a_backward_pass_to_overlap(load, monkeypatch, samples, seconds, backward):
    waits, rows, device = [], load("rows"), load("device")
    monkeypatch.setattr(device, "time", types.SimpleNamespace(monotonic=lambda: sum(waits), sleep=waits.append))
    model = load("real_size_job").IdleGpt(width=4, layers=2)
    device.AccumulatingDevice(rows.GPT_124M, 0, 0, rows.ACCUMULATED_BATCH).attach(model.layers)
    loss = model(torch.ones(samples))
    assert sum(waits) == pytest.approx(seconds - backward)
    loss.backward()
    assert sum(waits) == pytest.approx(seconds)


def test_all_hosts_of_a_rival_of_real_size_finish_together(load):
    rows = load("rows")
    for row in rows.REAL_SIZE_ROWS.values():
        for cell in (cell for name, cell in row.methods.items() if rows.family_of(name) == "rival"):
            shares = [int(word) for word in cell.options.split()[1 : 1 + len(cell.slowdowns)]]
            assert sum(shares) == rows.ACCUMULATED_BATCH
            assert len({share * slowdown for share, slowdown in zip(shares, cell.slowdowns)}) == 1


def timed(load, method, seconds_of, period=None, samples=48):
    """Returns the entry of a run in which step number `step` takes `seconds_of(step)`."""
    steady, cell = load("steady_steps"), load("rows").ROWS["124m_1g"].methods[method]
    timer = steady.StepTimer(*steady.limits_for(cell, period))
    times = itertools.accumulate(map(seconds_of, range(60)), initial=0)
    (entry,) = filter(None, [timer.begin_iteration(now, step, samples) for step, now in enumerate(times)])
    return entry


@pytest.mark.parametrize(
    "method, slow_steps", [("DDP, PowerSGD", range(3)), ("DynamicSSP", range(10)), ("lockstep (default)", (0, 13, 15))]
)
def test_the_time_of_real_size_leaves_out_the_warm_up(load, method, slow_steps):
    entry = timed(load, method, lambda step: 2 if step in slow_steps else 0.5)
    assert entry == {"seconds": 0.5, "timed steps": 10, "first host's share": 0.5}


@pytest.mark.parametrize("seconds, steps", [(2, 5), (30, 3)])
def test_a_slow_method_times_fewer_steps(load, seconds, steps):
    entry = timed(load, "DynamicSSP", lambda step: seconds, samples=96)
    assert entry == {"seconds": seconds, "timed steps": steps, "first host's share": 1}


def test_diloco_pays_for_both_fragments_of_a_period(load):
    entry = timed(load, "Streaming DiLoCo", lambda step: 11 if step % 10 == 9 else 1, period=20)
    assert entry["seconds"] == 2


def test_rows_without_a_loss_need_no_reference_and_say_that_they_measure_only_time(load, monkeypatch, tmp_path):
    rows, saved, overview, measured = load("rows"), load("results"), load("overview"), []
    cells, slow = rows.cells_of(list(rows.REAL_SIZE_ROWS.values())), rows.ROWS["124m_1g"].methods

    def measure(cell, seed):
        measured.append(cell)
        if cell == slow["DynamicSSP"]:
            return {"error": "timeout"}
        if cell in (cell.alone(), slow["lockstep (default)"]):
            return {"seconds": 2, "first host's share": 1}
        return {"seconds": 1.25 if cell.tool == "diloco" else 1.6, "first host's share": 0.5}

    trainings = {key: runs for key, runs in saved.Results.load().runs.items() if rows.GPT_124M.script not in key}
    results = saved.Results(trainings)
    summary = overview.summary(results)
    assert overview.real_size_table(results) == "These rows have not run yet."
    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(load("measure"), "measure", measure)
    for _ in range(2):
        runpy.run_path(str(ROOT / "bench/fleet/__main__.py"))["measure_rounds"](cells, 1, results)

    assert measured == [*cells, slow["DynamicSSP"]]
    lines = overview.real_size_table(results).splitlines()
    assert "| one machine | 1.00x, 2.00 s | 1.00x, 2.00 s | 1.00x, 2.00 s | 1.00x, 2.00 s |" in lines
    assert "| lockstep (default) | 1.25x, 1.60 s | 1.25x, 1.60 s | 1.00x, 2.00 s, alone | 1.25x, 1.60 s |" in lines
    assert "| DynamicSSP | 1.25x, 1.60 s | 1.25x, 1.60 s | failed |  |" in lines
    assert "| lockstep, Gloo |  |  |  | 1.25x, 1.60 s |" in lines
    assert "time only" in lines[-1]
    assert overview.summary(results) == summary
    assert overview.headline_table(results).splitlines()[3:] == [
        "| 124 million weights, two hosts, 10 Gbit/s | 1.25x | 1.60x | 1.25x | 1.25x |",
        "| 124 million weights, two hosts, 1 Gbit/s | 1.25x | 1.60x | 1.00x | 1.25x |",
    ]


def test_every_training_has_run_and_each_other_gap_shows(load):
    rows, results = load("rows"), load("results").Results.load()
    missing = [cell.key for cell in rows.cells_of(list(rows.TRAINING_ROWS.values())) if cell.key not in results.runs]
    assert not missing, "run bench/fleet --resume"
    cells = [cell for row in rows.REAL_SIZE_ROWS.values() for cell in row.methods.values()]
    gaps = sum(cell.key not in results.runs for cell in cells)
    assert load("overview").real_size_table(results).count("not measured") == gaps


def test_single_methods_of_a_row_run_again_and_all_other_results_stay(load, monkeypatch, tmp_path):
    saved, row, measured = load("results"), load("rows").ROWS["124m_10g"], []
    old = saved.Results.load()
    monkeypatch.setattr(saved, "PATH", tmp_path / "results.json")
    monkeypatch.setattr(load("overview"), "publish", load("overview").sections)
    entry = {"seconds": 1, "first host's share": 0.5}
    monkeypatch.setattr(load("measure"), "measure", lambda cell, seed: measured.append(cell) or entry)
    options = ["--only", "124m_10g", "--method", "one machine", "lockstep (default)", "--rounds", "2"]
    monkeypatch.setattr(sys, "argv", ["fleet", *options])
    old.save()
    runpy.run_path(str(ROOT / "bench/fleet/__main__.py"))["main"]()
    cells = [row.alone, row.methods["lockstep (default)"]]
    assert measured == [*cells, *reversed(cells)]
    assert saved.Results.load().runs == old.runs | {cell.key: [entry | {"seed": 1}] * 2 for cell in cells}


def test_the_pages_show_the_saved_results(load):
    for page, marker, text in load("overview").sections(load("results").Results.load()):
        assert f"<!-- {marker} -->\n{text}\n<!-- end -->" in (ROOT / page).read_text(), "run bench/fleet --publish"


def test_the_page_on_scaling_shows_the_saved_results(load):
    scaling = load("system.scaling")
    expected = (
        scaling.table(json.loads(scaling.RESULTS.read_text())) if scaling.RESULTS.exists() else "has not run yet"
    )
    assert expected in (ROOT / scaling.PAGE).read_text(), "run bench/system/scaling.py --redraw"
