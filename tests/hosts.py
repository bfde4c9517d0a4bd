"""Several hosts on one machine: network namespaces on one switch. Tests and benchmarks use it. It needs iproute2,
and either root or user namespaces.

    with Hosts(5) as hosts:
        hosts.limit(4, megabits=100)
        hosts.start(0, folder, "paceline", "run", "--open", "train.py")
        hosts.cut([0, 1, 2], [3, 4])
"""

import atexit
import contextlib
import functools
import itertools
import json
import os
import signal
import subprocess
import sys
import time

ENVIRONMENT = os.environ | {"OMP_NUM_THREADS": "1", "PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
_networks = itertools.count()


@functools.cache
def _as_root():
    """Returns the words that run a command as root.

    Other users get a user namespace, which lasts as long as this process.
    """
    if os.geteuid() == 0:
        return []
    hold = "mount -t tmpfs none /run && echo && exec cat"
    holder = subprocess.Popen(
        ["unshare", "--map-root-user", "--mount", "--net", "sh", "-c", hold],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    atexit.register(holder.kill)
    if not holder.stdout.readline():
        raise PermissionError("several hosts on one machine need root or user namespaces")
    enter = f"nsenter --target {holder.pid} --user --mount --net --preserve-credentials"
    return ["sh", "-c", f'exec {enter} env -C "$PWD" PATH="$PATH:/usr/sbin" "$@"', "sh"]


def is_permitted():
    """Ubuntu 24.04 forbids user namespaces by default, and most containers forbid all namespaces."""
    user = ["--map-root-user"] if os.geteuid() else []
    return subprocess.run(["unshare", *user, "--mount", "--net", "true"], capture_output=True).returncode == 0


def _ip(*words):
    return subprocess.run([*_as_root(), "ip", *map(str, words)], check=True, stdout=subprocess.PIPE, text=True).stdout


class Hosts:
    """Host i has the address 10.77.0.i+1 on its device eth0. `close` ends all processes of all hosts."""

    def __init__(self, count):
        prefix = f"paceline-{os.getpid()}-{next(_networks)}"
        self.names = [f"{prefix}-{i}" for i in range(count)]
        self._switch = f"{prefix}-switch"
        self._ports = [f"port{i}" for i in range(count)]
        self._bridges = 0
        self._started = []
        try:
            _ip("netns", "add", self._switch)
            for i, name in enumerate(self.names):
                _ip("netns", "add", name)
                _ip(
                    "link", "add", "eth0", "netns", name, "type", "veth", "peer", self._ports[i], "netns", self._switch
                )
                _ip("-n", name, "link", "set", "lo", "up")
                self._configure(i)
            self.heal()
        except BaseException:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @staticmethod
    def address(i):
        return f"10.77.0.{i + 1}"

    # ---- programs ----

    def prefix(self, i):
        """These words run a command on host i."""
        return [*_as_root(), "ip", "netns", "exec", self.names[i]]

    def run(self, i, *command, check=True, **options):
        """Runs a command on host i to its end."""
        options = {"env": ENVIRONMENT, "capture_output": True, "text": True, "timeout": 300} | options
        done = subprocess.run([*self.prefix(i), *map(str, command)], **options)
        assert not (check and done.returncode), done
        return done

    def start(self, i, folder, *command, **variables):
        """Starts a command on host i, in that folder. It writes to the files `out` and `err` there."""
        folder.mkdir(parents=True, exist_ok=True)
        with (folder / "out").open("w") as out, (folder / "err").open("w") as err:
            return self._start(
                [*self.prefix(i), *command], cwd=folder, env=ENVIRONMENT | variables, stdout=out, stderr=err
            )

    def pids(self, i):
        return [int(pid) for pid in _ip("netns", "pids", self.names[i]).split()]

    def send_signal(self, i, number):
        for pid in self.pids(i):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self, i):
        """Kills all processes of host i. The machine itself stays, and refuses connections."""
        while self.pids(i):  # An agent may start a process meanwhile.
            self.send_signal(i, signal.SIGKILL)

    def power_off(self, i):
        """Host i goes silent, and its processes end. `plug(i, "up")` switches it on again."""
        self.plug(i, "down")
        self.kill(i)

    # ---- the network ----

    def plug(self, i, state):
        """Pulls the cable of host i, with "down", or puts it back, with "up"."""
        _ip("-n", self._switch, "link", "set", self._ports[i], state)

    def cut(self, *groups):
        """Afterwards each of these hosts reaches only the hosts of its group. Packets to the others vanish."""
        for number, group in enumerate(groups):
            if number == self._bridges:
                _ip("-n", self._switch, "link", "add", f"bridge{number}", "up", "type", "bridge")
                self._bridges += 1
            for i in group:
                _ip("-n", self._switch, "link", "set", self._ports[i], "master", f"bridge{number}")

    def heal(self):
        self.cut(range(len(self.names)))

    def limit(self, i, megabits):
        """The link of host i carries at most `megabits` Mbit a second in each direction."""
        burst = max(16_000, int(megabits * 1250))  # 10 ms of traffic.
        for name, device in ((self.names[i], "eth0"), (self._switch, self._ports[i])):
            rate = ["rate", f"{int(megabits * 1000)}kbit", "burst", burst, "latency", "100ms"]
            _ip("netns", "exec", name, "tc", "qdisc", "replace", "dev", device, "root", "tbf", *rate)

    def firewall(self, i, *ports):
        """Host i drops all connections from outside, except to these ports. It needs nftables."""
        rules = [
            *(f"tcp dport {port} accept" for port in ports),
            "ct state established accept",
            "iif lo accept",
            "drop",
        ]
        chain = "add table inet t; add chain inet t in { type filter hook input priority 0; }"
        self.run(i, "nft", "; ".join([chain, *(f"add rule inet t in {rule}" for rule in rules)]))

    def slow(self, i, folder, milliseconds, megabits):
        """Gives host i another cable, with that delay in each direction and that bandwidth. It needs vde2."""
        _ip("-n", self.names[i], "link", "delete", "eth0")
        self._ports[i] = port = f"slow{i}"
        plugs = [folder / port, folder / f"eth{i}"]
        # They end with their input.
        quiet = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        for name, device, plug in zip((self._switch, self.names[i]), (port, "eth0"), plugs):
            switch = self._start(
                [*_as_root(), "ip", "netns", "exec", name, "vde_switch", "-s", plug, "-t", device], **quiet
            )
            while f"{device}:" not in _ip("-n", name, "link", "show"):
                assert switch.poll() is None, "vde_switch has ended"
                time.sleep(0.02)  # vde_switch does not say when its device exists.
        self._start(
            ["wirefilter", "-v", f"{plugs[0]}:{plugs[1]}", "-d", milliseconds, "-b", int(megabits * 125_000)], **quiet
        )
        self._configure(i)
        self.cut([i])

    def traffic(self, i):
        """Returns the bytes that host i has sent, and those that it has received."""
        counters = json.loads(_ip("-n", self.names[i], "-json", "-stats", "link", "show", "eth0"))[0]["stats64"]
        return counters["tx"]["bytes"], counters["rx"]["bytes"]

    def close(self):
        for i in range(len(self.names)):
            with contextlib.suppress(subprocess.CalledProcessError):
                self.kill(i)
        for process in self._started:
            process.kill()
            process.wait()
        for name in [*self.names, self._switch]:
            subprocess.run([*_as_root(), "ip", "netns", "delete", name], check=False)

    def _configure(self, i):
        _ip("-n", self.names[i], "address", "add", f"{self.address(i)}/24", "dev", "eth0")
        _ip("-n", self.names[i], "link", "set", "eth0", "up")
        self.plug(i, "up")

    def _start(self, command, **options):
        # A shell makes its background jobs ignore Ctrl+C.
        process = subprocess.Popen(
            list(map(str, command)), preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL), **options
        )
        self._started.append(process)
        return process
