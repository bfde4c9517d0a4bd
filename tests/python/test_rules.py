"""A loop trains as it does alone, or the run stops sharing before the first wrong step (ADR 44)."""

import itertools
import random
import types

import numpy
import pytest
import torch
from fake_run import FakeBackend, FakeRun, sparse_session
from paceline._adapters.batch_count import BatchCount
from paceline._base.backend import Assignment, AuditResult, Effect, Part
from paceline._data import checksums
from paceline._state import gradient_hooks
from paceline._step import resume
from paceline._step.phase import OpenPhase
from paceline._worker import Answer
from test_iterables import each_thread_is_a_process, prepare  # noqa: F401
from test_policy_audits import Worker, mean
from test_policy_backend import usual_clipping  # noqa: F401
from torch import nn
from torch.utils.data import DataLoader

import paceline

X = torch.randn(96, 4, generator=torch.Generator().manual_seed(0))
PLAIN_NEXT = FakeBackend.next


@pytest.fixture(autouse=True)
def a_stop_leaves_the_steps_to_the_main_worker(monkeypatch):
    report, ask = FakeBackend.report, FakeBackend.next

    def report_and_stop(self, effect, kind, text, number=0):
        if effect is Effect.MULTIPLE and number == self.global_batch:
            self.run.stopped_at = min(getattr(self.run, "stopped_at", self.step + 1), self.step + 1)
        report(self, effect, kind, text, number)

    def ask_in_order(self, epoch, until, sync_step):
        """As in a real run, a step begins when all workers have ended the one before."""
        run = self.run
        if not (self.is_in and self.step < until):
            return ask(self, epoch, until, sync_step)
        vars(run).setdefault("reached", {})[self.rank] = self.step
        run.wait(lambda: min(run.reached.values()) >= self.step)
        if self.step < getattr(run, "stopped_at", self.step + 1):
            return ask(self, epoch, until, sync_step)
        parts = [] if self.rank else [Part(self.step, 0, self.global_batch)]
        return Assignment(self.step, "synchronous", parts, exchange=self)

    monkeypatch.setattr(FakeBackend, "report", report_and_stop)
    monkeypatch.setattr(FakeBackend, "next", ask_in_order)


@pytest.fixture(autouse=True)
def a_refusal_leaves_no_audit_open(monkeypatch):
    phases, create = [], OpenPhase.__init__
    monkeypatch.setattr(OpenPhase, "__init__", lambda own, *arguments: phases.append(own) or create(own, *arguments))
    yield
    for phase in phases:
        if not phase.backend.replicates:
            phase.close()


def step(model, optimizer, x, loss=lambda model, x: (model(x) - 3 * x[:, :1]).square().mean()):
    optimizer.zero_grad()
    loss(model, x).backward()
    optimizer.step()


def run_both(loop, source=lambda: DataLoader(X, 8), audit=True, **options):
    """Checks the main worker's weights. Returns the kinds of the stops, with their texts."""

    def script(session):
        torch.manual_seed(0)
        model, optimizer, batches = prepare(session, source(), **options)
        loop(model, optimizer, batches)
        if session:
            session.backend.run.reached.pop(session.settings.rank)
        return model.state_dict()

    run = FakeRun(lambda _: [5, 3], audit=audit)
    torch.testing.assert_close(run.train(script, 2)[0], script(None))
    assert not [finding for finding in run.findings if finding[0] in (Effect.DIFFERENCE, Effect.UNCHECKED)]
    return {kind: text for (effect, kind), text in run.findings.items() if effect is Effect.MULTIPLE}


def refusal(monkeypatch, loop, steps=8, **options):
    """Runs a loop on the parameter server's auditor. Returns its error, and the number of its pushes."""
    worker = Worker(monkeypatch, steps=steps, may_count=True, **options)
    with pytest.raises(paceline.InvalidArgument) as error:
        loop(worker.model, worker.optimizer, worker.loader)
    return str(error.value), len(worker.servers.pushes)


# ---- the source ----


class Resets:
    def __init__(self, by_itself):
        self.position, self.by_itself = 0, by_itself

    def __len__(self):
        return 4

    def __iter__(self):
        return self

    def __next__(self):
        if self.position == 32:
            self.position *= not self.by_itself
            raise StopIteration
        self.position += 8
        return X[self.position - 8 : self.position]


@pytest.mark.parametrize("joins_at", [0, 9])
@pytest.mark.parametrize("way", ["reset", "by itself", "by next", "never"])
def test_an_iterator_is_asked_again_after_its_end(monkeypatch, way, joins_at):
    def script(session):
        torch.manual_seed(0)
        model, optimizer, batches = prepare(session, Resets(way == "by itself"))
        for _ in range(3):
            for x in iter(lambda: next(batches), None) if way == "by next" else batches:
                step(model, optimizer, x)
            if way in ("reset", "by next"):
                batches.position = 0
        return model.state_dict(), paceline.steps()

    monkeypatch.setattr(FakeBackend, "next", PLAIN_NEXT)
    run = FakeRun(lambda number: [8] if number < joins_at and way != "never" else [5, 3])
    torch.testing.assert_close(run.train(script, 2), [script(None)] * 2)
    assert (Effect.MULTIPLE, "other_batches") not in run.findings


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_source_that_shares_its_generator_with_the_loop_is_stopped(is_shared):
    def script(session):
        noise = numpy.random.default_rng(0)
        order = noise if is_shared else numpy.random.default_rng(1)

        class Shuffled:
            def __iter__(self):
                return (X[part] for part in order.permutation(32).reshape(-1, 8))

        model, optimizer, batches = prepare(session, Shuffled())
        for _ in range(3):
            for x in batches:
                noise.normal(size=len(x))
                step(model, optimizer, x)

    (run := FakeRun(lambda _: [5, 3])).train(script, 2)
    assert ((Effect.MULTIPLE, "other_batches") in run.findings) == is_shared
    assert ("in doubt" in run.findings.get((Effect.DIFFERENCE, "other_batches"), "")) == is_shared


@pytest.mark.parametrize("seed", range(10))
def test_a_checksum_sees_the_order_of_rows_and_allows_rounding(seed):
    generator = torch.Generator().manual_seed(seed)
    images, labels = torch.rand(16, 3 * seed + 1, 300, generator=generator), torch.arange(16)
    own = checksums.of_columns([images, labels, ["/here"] * 16])
    assert checksums.agree(own, checksums.of_columns([images * (1 + 1e-6), labels.numpy(), ["/there", b"\xff"] * 8]))
    assert not checksums.agree(own, checksums.of_columns([images.roll(1, 0), labels]))
    assert not checksums.agree(own, checksums.of_columns([images, labels.roll(1)]))


# ---- the books ----


def cycled(model, optimizer, batches):
    for x in itertools.islice(itertools.cycle(batches), 30):
        step(model, optimizer, x)


def repeated(model, optimizer, batches):
    def forever():
        while True:
            yield from batches

    for x in itertools.islice(forever(), 30):
        step(model, optimizer, x)


def test_a_step_without_a_batch_is_refused_in_both_engines(monkeypatch):
    with pytest.raises(paceline.InvalidArgument, match=r"1 backward\(\) and 1 optimizer.step\(\) for 0 batches"):
        run_both(cycled)
    assert not run_both(repeated)
    text, pushes = refusal(monkeypatch, cycled, rank=0)
    assert "yield from loader" in text and pushes == 8


def test_a_step_after_the_loop_may_apply_the_gradients_of_its_last_batches():
    def loop(model, optimizer, batches):
        for number, x in enumerate(batches, 1):
            model(x).square().mean().backward()
            if number % 5 == 0:
                optimizer.step()
                optimizer.zero_grad()
        optimizer.step()

    assert not run_both(loop, audit=False)


def one_backward_for_two_batches(weighs):
    def loop(model, optimizer, batches):
        total, tokens = 0, 0
        for number, x in enumerate(batches, 1):
            total, tokens = total + model(x)[x[:, 0] > -1].square().sum(), tokens + int((x[:, 0] > -1).sum())
            if number % 2 == 0:
                if weighs:
                    paceline.weight(tokens)
                (total / tokens).backward()
                optimizer.step()
                optimizer.zero_grad()
                total, tokens = 0, 0

    return loop


def test_a_batch_without_a_backward_pass_is_stopped(monkeypatch):
    assert "gradient_accumulation_steps" in run_both(one_backward_for_two_batches(False))["untrained_batch"]
    assert not run_both(one_backward_for_two_batches(True), audit=False, gradient_accumulation_steps=2)
    text, pushes = refusal(monkeypatch, one_backward_for_two_batches(False), rank=0)
    assert "0 backward()" in text and not pushes


def test_a_loop_that_skips_short_batches_is_stopped(monkeypatch):
    def loop(model, optimizer, batches):
        for x in batches:
            if len(x) == 16:
                step(model, optimizer, x)

    text, pushes = refusal(monkeypatch, loop)
    assert "drop_last=True" in text and not pushes


def test_drop_last_replaces_the_skip_of_short_batches(monkeypatch):
    def skipping(model, optimizer, batches):
        for x in batches:
            if len(x) == 8:
                step(model, optimizer, x)

    def plain(model, optimizer, batches):
        for x in batches:
            step(model, optimizer, x)

    def weights(loop, **options):
        torch.manual_seed(0)
        model, optimizer, batches = prepare(None, DataLoader(X[:93], 8, **options))
        loop(model, optimizer, batches)
        return model.state_dict()

    assert not run_both(plain, lambda: DataLoader(X[:93], 8, drop_last=True))
    torch.testing.assert_close(weights(plain, drop_last=True), weights(skipping))


def test_the_servers_refuse_a_backward_pass_without_a_step_before_its_push(monkeypatch):
    def loop(model, optimizer, batches):
        for x in batches:
            mean(model, x).backward()
            if nn.utils.clip_grad_norm_(model.parameters(), 1e3) < 1e-3:
                optimizer.step()
            optimizer.zero_grad()

    text, pushes = refusal(monkeypatch, loop, rank=0)
    assert "1 backward() and 0 optimizer.step()" in text and not pushes


@pytest.mark.parametrize("is_weighted", [False, True])
def test_the_pieces_of_a_batch_pass_the_audit_if_they_count_by_their_samples(monkeypatch, is_weighted):
    worker = Worker(monkeypatch)
    for batch in worker.loader:
        worker.optimizer.zero_grad()
        for piece in batch.split(8):
            (mean(worker.model, piece) * (len(piece) / len(batch) if is_weighted else 1 / 2)).backward()
        worker.optimizer.step()
    ((result, _, text),) = worker.reports
    assert (result == AuditResult.MEAN) == is_weighted
    assert ("len(piece) / len(batch)" in text) != is_weighted


@pytest.mark.parametrize("way", ["zip", "validation"])
def test_a_second_loader_may_validate_but_not_feed_each_step(way):
    def script(session):
        model, optimizer, _ = prepare(None, [])
        vars(paceline.script._script).update(session=session)
        *_, first, second = paceline.prepare(model, optimizer, DataLoader(X, 8), DataLoader(X, 8))
        for x, _ in zip(first, second if way == "zip" else itertools.count()):
            step(model, optimizer, x)
            assert way == "zip" or len(list(second)) == 12

    (run := FakeRun(lambda _: [5, 3], audit=True)).train(script, 2)
    assert getattr(run, "stopped_at", None) == (2 if way == "zip" else None)


def test_one_object_may_zip_two_loaders():
    class Pairs:
        def __iter__(self):
            return zip(DataLoader(X, 8), DataLoader(-X, 8))

    def loop(model, optimizer, batches):
        for x, other in batches:
            step(model, optimizer, x * other)

    assert not run_both(loop, Pairs)


@pytest.mark.parametrize("seed", range(20))
def test_a_worker_that_leaves_out_steps_calls_its_optimizer_at_the_end_of_each_push(seed):
    draw = random.Random(seed)
    period, length = draw.randint(2, 5), draw.randint(7, 20)
    count, index = BatchCount(period), 0
    for size in draw.choices([period, length % period or period], k=12):
        window = types.SimpleNamespace(assignment=types.SimpleNamespace(mode="pushed"), iterations=[None] * size)
        while dummies := count.dummies_before(window, types.SimpleNamespace(period=1), length):
            for _ in range(min(dummies, period)):
                count.add(False)
                index += 1
        steps = [number % period == 0 or number == length for number in range(index + 1, index + size + 1)]
        assert steps == [False] * (size - 1) + [True]
        for has_stepped in steps:
            count.add(has_stepped)
        index += size


# ---- gradients ----

MASK = torch.tensor([[1.0, 0.0, 1.0, 0.0]])
HOOKS = {
    "clamp": (lambda gradient: gradient.clamp(-0.5, 0.5), False),
    "rare clamp": (lambda gradient: gradient.clamp(-1e3, 1e3), False),
    "norm": (lambda gradient: gradient / gradient.norm() if gradient.norm() > 50 else None, False),
    "mask": (lambda gradient: gradient * MASK, True),
    "reads": (lambda gradient: None, True),
    "finite": (torch.nan_to_num, True),
}


@pytest.mark.parametrize("is_after", [False, True])
@pytest.mark.parametrize("name", HOOKS)
def test_only_a_linear_hook_keeps_sharing(name, is_after):
    change, is_linear = HOOKS[name]

    def after_accumulation(weight):
        if (changed := change(weight.grad)) is not None:
            weight.grad.copy_(changed)

    def loop(model, optimizer, batches):
        weight = model.weight
        weight.register_post_accumulate_grad_hook(after_accumulation) if is_after else weight.register_hook(change)
        for x in batches:
            step(model, optimizer, x)

    stops = run_both(loop)
    assert (
        not stops if is_linear else "test_rules.py" in stops["gradient_hook"] and "clip_grad" in stops["gradient_hook"]
    )


def test_a_hook_keeps_nothing_of_the_gradients_that_test_it():
    class Scores:
        def __init__(self):
            self.calls, self.sums = 0, {"weight": torch.zeros(1, 4)}

        def add(self, gradient):
            self.calls += 1
            self.sums["weight"] += gradient.abs()

    def loop(model, optimizer, batches):
        norms, scores, has_exploded = [], Scores(), False

        def watch(gradient):
            nonlocal has_exploded
            norms.append(gradient.norm())
            has_exploded |= bool(norms[-1] > 1e6)

        model.weight.register_hook(watch)
        model.weight.register_hook(scores.add)
        for count, x in enumerate(batches, 1):
            step(model, optimizer, x)
            assert not has_exploded and len(norms) == scores.calls == count and scores.sums["weight"].max() < 1e6

    assert not run_both(loop)


def test_the_servers_refuse_clipping_before_a_further_backward_pass(monkeypatch):
    def loop(model, optimizer, batches):
        for x in batches:
            mean(model, x).backward()
            nn.utils.clip_grad_norm_(model.parameters(), 0.1)
            mean(model, x).backward()
            optimizer.step()

    text, pushes = refusal(monkeypatch, loop, rank=0)
    assert "once just before optimizer.step()" in text and not pushes


@pytest.mark.parametrize("way", ["clamp", "none", "zeros", "nothing"])
def test_the_servers_refuse_an_edit_between_two_backward_passes_unless_it_clears(monkeypatch, way):
    def loop(model, optimizer, batches):
        for x in batches:
            optimizer.zero_grad()
            mean(model, x).backward()
            if way == "clamp":
                model.bias.grad.data.clamp_(-1e-3, 1e-3)
            elif way != "nothing":
                optimizer.zero_grad(set_to_none=way == "none")
            mean(model, x).backward()
            optimizer.step()

    if way == "clamp":
        text, pushes = refusal(monkeypatch, loop, rank=0)
        assert "changes its gradients after backward()" in text and not pushes
    else:
        worker = Worker(monkeypatch, steps=14)  # Its second audit follows some pushes.
        loop(worker.model, worker.optimizer, worker.loader)
        assert len(worker.servers.pushes) == 14 and len(worker.reports) > 1


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_hooks_are_tested_in_16_bits(dtype):
    weight = nn.Parameter(torch.ones(1, 4, dtype=dtype))
    for change, is_linear in HOOKS.values():
        assert gradient_hooks.is_linear(gradient_hooks.Hook(weight, change, False)) == is_linear


@pytest.mark.parametrize("is_fused", [False, True])
@pytest.mark.parametrize("way", ["by hand", "hook", "library", "none"])
def test_the_servers_refuse_clipping_by_hand_also_under_a_scaler(monkeypatch, way, is_fused):
    worker, scaler = Worker(monkeypatch, steps=2), torch.amp.GradScaler("cpu", init_scale=24.0)
    worker.optimizer.param_groups[0]["fused"] = worker.optimizer._step_supports_amp_scaling = is_fused
    worker.session.add(scaler)
    if way == "hook":
        worker.model.bias.register_hook(lambda gradient: gradient.clamp(-1e3, 1e3))

    def train():
        for batch in worker.loader:
            worker.optimizer.zero_grad()
            scaler.scale(mean(worker.model, batch)).backward()
            if way != "none":
                scaler.unscale_(worker.optimizer)
            if way == "by hand":
                worker.model.bias.grad.data.clamp_(-1e-3, 1e-3)
            if way == "library":
                nn.utils.clip_grad_value_(worker.model.parameters(), 1e-3)
            scaler.step(worker.optimizer)
            scaler.update()

    if way in ("library", "none"):
        train()
    else:
        with pytest.raises(paceline.InvalidArgument, match="clip_grad_value_"):
            train()
    assert len(worker.servers.pushes) == (2 if way in ("library", "none") else 0)


def test_the_servers_refuse_clipping_between_the_batches_of_a_step(monkeypatch):
    worker = Worker(monkeypatch, steps=2, rank=0, accumulation=2)
    with pytest.raises(paceline.InvalidArgument, match="between two batches"):
        for batch in worker.loader:
            mean(worker.model, batch).backward()
            nn.utils.clip_grad_norm_(worker.model.parameters(), 0.1)
    assert not worker.servers.pushes


def test_a_failed_audit_names_the_buffer_that_a_forward_pass_changes(monkeypatch):
    def loss(model, x):
        model.largest.copy_(x.abs().sum())
        return mean(model, x)

    worker = Worker(monkeypatch)
    worker.model.register_buffer("largest", torch.zeros(()))
    worker.train(loss)
    ((result, _, text),) = worker.reports
    assert result == AuditResult.DIFFERS and "the buffer largest" in text


def test_the_verdict_names_the_float32_weights_of_the_servers(monkeypatch):
    worker = Worker(monkeypatch, rank=0)
    worker.model.bfloat16()
    worker.train(lambda model, x: mean(model, x.bfloat16()))
    assert worker.servers.differences == ["float32_weights"]


# ---- counts of samples ----


def budget(model, optimizer, batches):
    seen = 0
    for x in batches:
        step(model, optimizer, x)
        seen += len(x)
        if seen >= 1000:
            break


def countdown(model, optimizer, batches):
    left, batches = {"values": 4000}, iter(batches)
    while left["values"] > 0 and (x := next(batches, None)) is not None:
        step(model, optimizer, x)
        left["values"] = left["values"] - x.numel()


def ragged_tokens(model, optimizer, batches):
    tokens = torch.tensor(0)
    for x in batches:
        step(model, optimizer, x)
        tokens += (2 + (x > 0).sum(1)).sum()
        done = tokens.item() / 10**6
        if done >= 1:
            break


def registered(model, optimizer, batches):
    state = paceline.state(seen=0)
    for x in batches:
        for group in optimizer.param_groups:
            group["lr"] = 0.1 * 0.5 ** (state.seen // 40)
        step(model, optimizer, x)
        state.seen += x.shape[0]


class Trainer:
    def __call__(self, model, optimizer, batches):
        self.images = 0
        for x in batches:
            self.train(model, optimizer, x)

    def train(self, model, optimizer, x):
        step(model, optimizer, x)
        size = len(x)
        self.images += size
        if self.images % 1000 == 0:
            optimizer.zero_grad()


def by_steps(model, optimizer, batches):
    for x in batches:
        optimizer.param_groups[0]["lr"] = 0.1 * (1 - paceline.steps() * 8 / 1000)
        step(model, optimizer, x)
        if paceline.steps() * 8 >= 1000:
            break


def log_row(optimizer, samples):
    row = {"samples": samples}
    row["lr"] = optimizer.param_groups[0]["lr"]
    return row


def logged_with_the_rate(model, optimizer, batches):
    seen = 0
    for x in batches:
        step(model, optimizer, x)
        seen += len(x)
        log_row(optimizer, seen)


def only_for_the_log(model, optimizer, batches):
    seen, whole, best = 0, 0, 0.0
    for _ in range(2):
        correct = total = 0
        for index, x in enumerate(batches):
            step(model, optimizer, x)
            seen, whole = seen + len(x), whole + 8
            total += x.size(0)
            correct += len(x)
            if index % 100 == 99 and total > 0 and correct / total > best or whole >= 1000:
                print(seen)
        if correct / len(X) > best and str(seen) != "":
            best = 0.5


@pytest.mark.parametrize(
    "loop, name",
    [
        (budget, "seen"),
        (countdown, "left.values"),
        (ragged_tokens, "tokens"),
        (registered, "state.seen"),
        (lambda *objects: Trainer()(*objects), "self.images"),
    ],
)
def test_a_count_of_samples_that_decides_is_stopped_before_a_shared_step(monkeypatch, loop, name):
    text = run_both(loop)["sample_count"]
    assert f"`{name}` counts" in text and "line" in text and "paceline.steps()" in text
    worker = Worker(monkeypatch, steps=8, may_count=True)
    vars(paceline.script._script).update(session=worker.session)
    with pytest.raises(paceline.InvalidArgument, match=f"`{name}` counts"):
        loop(worker.model, worker.optimizer, worker.loader)
    assert not worker.servers.pushes


@pytest.mark.parametrize("loop", [by_steps, only_for_the_log, logged_with_the_rate])
def test_a_count_of_steps_or_one_for_the_log_keeps_sharing(loop):
    assert not run_both(loop)


def scheduled(way):
    """Returns a script whose scheduler follows the samples in this way, or else the steps."""

    def script(session):
        class Own(torch.optim.lr_scheduler.LRScheduler):
            images = 0

            def get_lr(self):
                return [0.05 * (1 - (sum(sizes) if way == "hidden" else self.images) / 200)]

        class Reads(torch.optim.lr_scheduler.LRScheduler):
            def get_lr(self):
                return [0.05 * (1 - seen / 200)]

        torch.manual_seed(0)
        model, seen, sizes, factor = nn.Linear(4, 1), 0, [], lambda steps: 1 - steps / 200
        optimizer = torch.optim.SGD(model.parameters(), 0.05)
        if way in ("class", "attribute", "hidden", "own steps"):
            scheduler = (Reads if way == "class" else Own)(optimizer)
        else:
            scheduler = torch.optim.lr_scheduler.LambdaLR(
                optimizer, (lambda _: factor(seen)) if way == "lambda" else factor
            )
        vars(paceline.script._script).update(session=session, loop=None, window=None)
        *_, batches = paceline.prepare(model, optimizer, scheduler, DataLoader(X, 8))
        if way == "argument":
            for x in batches:
                step(model, optimizer, x)
                seen += len(x)
                scheduler.step(seen)
        else:
            for x in batches:
                step(model, optimizer, x)
                seen += len(x)
                sizes.append(len(x))
                scheduler.images = seen if way == "attribute" else 8 * paceline.steps()
                scheduler.step()
        if session:
            session.backend.run.reached.pop(session.settings.rank)
        return model.state_dict()

    return script


@pytest.mark.filterwarnings("ignore:The epoch parameter")
@pytest.mark.parametrize(
    "way, kind, cause",
    [
        ("lambda", "sample_count", "`seen` counts"),
        ("class", "sample_count", "`seen` counts"),
        ("attribute", "sample_count", "`self.images` counts"),
        ("argument", "sample_count", "`seen` counts"),
        ("hidden", "own_rate", "different learning rates"),
        ("steps", None, ""),
        ("own steps", None, ""),
    ],
)
def test_a_scheduler_that_follows_a_count_of_samples_is_stopped(way, kind, cause):
    run = FakeRun(lambda _: [5, 3], audit=True)
    torch.testing.assert_close(run.train(scheduled(way), 2)[0], scheduled(way)(None))
    assert cause in run.findings[Effect.MULTIPLE, kind] if kind else not run.findings


@pytest.mark.parametrize("loop", [budget, registered, by_steps, only_for_the_log])
@pytest.mark.parametrize("event", ["resume", "resume, accepted", "missed steps", "calm"])
def test_a_declared_loop_commits_no_step_with_a_wrong_count_of_samples(monkeypatch, loop, event):
    monkeypatch.setattr(resume, "saved_loop", lambda _: resume.SavedLoop())
    accepted, steps = "counter" if "accepted" in event else "", range(3 * (event == "missed steps"), 12)
    session = sparse_session(steps, run_is_resumed="resume" in event, accept_difference=accepted)
    monkeypatch.setattr(resume, "load_weights", lambda *_: False)
    objects = prepare(session, DataLoader(X, 8), depends_on_iteration_count=False)
    if loop is budget and event in ("resume", "missed steps"):
        with pytest.raises(paceline.InvalidArgument, match="`seen` counts samples.*paceline.steps"):
            loop(*objects)
        assert session.backend.steps == list(steps)
    else:
        loop(*objects)
        assert not session.backend.steps
        assert ((Effect.DIFFERENCE, "sample_count") in session.backend.findings) == bool(loop is budget and accepted)


def hidden_schedule(model, optimizer, batches):
    sizes = []
    for x in batches:
        optimizer.param_groups[0].update(lr=0.1 / (1 + sum(sizes)))
        step(model, optimizer, x)
        sizes.append(len(x))


def test_another_rate_after_the_same_iterations_is_stopped(monkeypatch):
    assert "paceline.steps()" in run_both(hidden_schedule)["own_rate"]
    worker = Worker(monkeypatch, steps=8, may_count=True)
    worker.servers.worker.await_rates = lambda number: (Answer.RETURN, number, [0.1 / (1 + 16 * number)])
    with pytest.raises(paceline.InvalidArgument, match="different learning rates"):
        hidden_schedule(worker.model, worker.optimizer, worker.loader)
    assert [rates for rates, *_ in worker.servers.pushes] == [[pytest.approx(0.1 / 65)]]
