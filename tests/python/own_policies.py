"""BSP and ASP as Python has them: the same rules, with the same reasons, as sync/'s."""

from paceline.sync import Decision, Policy


class ASP(Policy):
    spec = "asp"

    def joined(self, worker, now):
        return Decision(release=[worker], reason=f"worker {worker} joins")

    def pushed(self, push, now):
        reason = f"worker {push.worker} goes on: asp never waits"
        return Decision([[push]], release=[push.worker], reason=reason)

    def left(self, worker, now):
        return Decision(reason=f"worker {worker} left")


class BSP(Policy):
    spec = "bsp"
    reserves_slots = True

    def __init__(self):
        self.superstep = 1
        self.computing, self.waiting, self.absent = set(), set(), set()
        self.pushes = []

    def joined(self, worker, now):
        self.absent.discard(worker)
        self.waiting.add(worker)
        if not self.missing():
            return Decision(reason=f"worker {worker} waits; {self.progress()}")
        self.waiting.discard(worker)
        self.computing.add(worker)
        return Decision(release=[worker], reason=f"worker {worker} joins; {self.progress()}")

    def pushed(self, push, now):
        self.computing.discard(push.worker)
        self.waiting.add(push.worker)
        self.pushes.append(push)
        return self.go_on(f"worker {push.worker} pushed")

    def away(self, worker, now):
        self.computing.discard(worker)
        self.waiting.discard(worker)
        self.absent.add(worker)
        return self.go_on(f"worker {worker} is away")

    def left(self, worker, now):
        was_in = worker not in self.absent
        for place in (self.absent, self.computing, self.waiting):
            place.discard(worker)
        if was_in and self.pushes and not self.computing | self.waiting:
            return self.make_barrier()
        return self.go_on(f"worker {worker} left")

    def batches(self):
        slots = len(self.computing) + len(self.waiting) + len(self.absent)
        return max(slots, len(self.pushes) + len(self.computing))

    def missing(self):
        return self.batches() - len(self.pushes) - len(self.computing)

    def progress(self):
        return f"superstep {self.superstep} has {len(self.pushes)} of {self.batches()} gradients"

    def go_on(self, reason):
        decision = Decision(reason=f"{reason}; {self.progress()}")
        missing = self.missing()
        for worker in sorted(self.waiting)[:missing] if missing else []:
            self.waiting.discard(worker)
            self.computing.add(worker)
            decision.release.append(worker)
            decision.reason += f"; worker {worker} computes a missing one"
        if self.pushes and len(self.pushes) == self.batches():
            return self.make_barrier()
        return decision

    def make_barrier(self):
        decision = Decision(
            [sorted(self.pushes)],
            release=sorted(self.waiting),
            reason=(
                f"barrier of superstep {self.superstep}: the mean of {len(self.pushes)} pushes, "
                f"{len(self.waiting)} workers go on"
            ),
        )
        self.computing, self.waiting, self.pushes = self.waiting, set(), []
        self.superstep += 1
        return decision
