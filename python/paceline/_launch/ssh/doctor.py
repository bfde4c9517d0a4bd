"""`paceline doctor --on HOSTS` tries what a run needs of each host. It installs nothing."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import threading
import time
from concurrent import futures
from pathlib import Path
from typing import IO, Any

from paceline._launch.ssh import probes, scripts, terminal
from paceline._launch.ssh.host import Host, HostError, log_in
from paceline._launch.ssh.settings import read_hosts
from paceline.errors import printable

_PORT = 7077  # A firewall may open only the run's usual port.
_MIN_FREE_BYTES = 10**9
_uplink = threading.Lock()


def examine(on: str, addresses: list[str], as_json: bool, scratch: Path) -> int:
    """Returns the exit code. `addresses` are this machine's IP addresses."""
    hosts = [Host(name, scratch, settings) for name, settings in read_hosts(on).items()]
    log_in(hosts)
    with socket.socket() as server, futures.ThreadPoolExecutor(len(hosts)) as pool:
        with contextlib.suppress(OSError):  # listen() then takes a free port.
            server.bind(("", _PORT))
        server.listen(socket.SOMAXCONN)
        own = [f"{ip}:{server.getsockname()[1]}" for ip in [*addresses, "127.0.0.1"] if ":" not in ip]
        findings = list(pool.map(lambda host: _finding(host, own), hosts))
    is_good = all(finding["good"] for finding in findings)
    lines = [
        f"{'good ' if finding['good'] else 'wrong'}  {finding['host']}: {finding['what']}" for finding in findings
    ]
    print(json.dumps({"good": is_good, "findings": findings}) if as_json else "\n".join(lines))
    return 0 if is_good else 5


def _finding(host: Host, addresses: list[str]) -> dict[str, Any]:
    found: dict[str, Any] = {"host": host.name, "good": False} | dict.fromkeys(
        ["free_bytes", "route", "bytes_per_second"]
    )
    parts = []
    try:
        with host.connected():
            found["free_bytes"] = free = int(host.run(scripts.PROBES, "free_bytes", host.cache)[:30])
            parts.append(f"{terminal.size(free)} free in {host.cache}")
            if not (direct := probes.find_direct_address(host, addresses)):
                host.tunnel(0, addresses[-1])
            found["route"] = "direct" if direct else "tunnel"
            found["bytes_per_second"] = rate = _measure_rate(host)
            parts.append(f"{'a direct link' if direct else 'a tunnel'}; {8 * rate / 1e6:.1f} Mbit/s over SSH")
            parts.append(probes.choose_gpus(host, {})[1])
            if free < _MIN_FREE_BYTES:
                raise HostError("its disk is nearly full; make room, or name another cache in --on hosts.toml")
            found["good"] = True
    except (HostError, ValueError) as error:
        parts.append(str(error))
    return found | {"what": " ".join(printable("; ".join(parts)).encode(errors="replace").decode().split())}


def _measure_rate(host: Host) -> float:
    """Returns the bytes a second to the host. Random bytes defeat SSH's compression."""
    chunk = os.urandom(1 << 16)
    sent: list[int] = []

    def feed(stream: IO[bytes]) -> None:
        while not sent or time.monotonic() < began + 2:
            sent.append(stream.write(chunk))

    with _uplink:
        began = time.monotonic()
        with host.stream("cat >/dev/null", feed=feed, seconds=120) as output:
            output.read(1)
        return sum(sent) / (time.monotonic() - began)
