"""Audits a job again and again on the rounding device, with a step of training after each audit.

One real session makes the readings of both workers, and changes its card in between. The program audit_judge has the
coordinator's part.
"""

import dataclasses
import json
import subprocess

import torch
from conftest import BIN
from fake_run import FakeBackend, FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base.backend import Audit, AuditTask, Pause, Reason
from paceline._base.environment import Settings
from paceline._state import batch_norm
from paceline._state.tensors import FlatModel
from paceline._step.session import Session
from rounding_device import RoundingDevice


class JudgedBackend(FakeBackend):
    def __init__(self, judge, device, cards, samples, results, *arguments):
        super().__init__(*arguments)
        self.judge, self.device, self.cards, self.samples, self.results = judge, device, cards, samples, results
        self.attempt = 0

    def next(self, *arguments):
        order = json.loads(self.judge.stdout.readline())
        if "result" in order:
            self.results.append(order)
            return super().next(*arguments)
        if order["attempt"] != self.attempt:  # A dry run always takes the same positions, so other samples move there.
            self.attempt = order["attempt"]
            self.samples[:] = self.samples[self.global_batch :] + self.samples[: self.global_batch]
        self.device.card = self.cards[order["worker"]]
        return Pause(Reason.AUDIT, self.step, audit=Audit(self.attempt, [AuditTask(*order["task"])]))

    def send_sketch(self, sketch):
        print(json.dumps(dataclasses.asdict(sketch)), file=self.judge.stdin, flush=True)


def audit(job, cards, count):
    """Returns what audit_judge has printed for each of `count` audits. Worker i computes on the card `cards[i]`."""
    run, device, results = FakeRun(lambda _: [job.batch]), RoundingDevice(), []
    optimizer = torch.optim.Adam([weight for weight in job.model.parameters() if weight.requires_grad], 3e-4)
    samples = job.samples * (count + 1)  # An epoch allows only as many dry runs as it has steps.
    loader = torch.utils.data.DataLoader(samples, job.batch, shuffle=True, collate_fn=job.collate)

    def script(_):
        session = Session(
            Settings(), lambda *arguments: JudgedBackend(judge, device, cards, samples, results, run, *arguments)
        )
        session.add(job.model, optimizer)
        session.configure(depends_on_iteration_count=False)
        LoaderLoop(session, loader, 1)
        with device:
            for batch in loader:
                if len(results) == count:
                    break
                optimizer.zero_grad()
                job.loss_of(*batch).backward()
                optimizer.step()

    # A run restarts its audit when it learns batch norm's minimum. This judge cannot, so it gets the minimum for one
    # pixel at once.
    command = [
        BIN / "audit_judge",
        str(job.batch),
        str(batch_norm.first_min_samples(FlatModel([job.model]), is_audited=False)),
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as judge:
        run.train(script, 1)
    return results
