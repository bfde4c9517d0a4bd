"""Finds out how a host reaches this machine, and which of its GPUs are free."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from paceline._launch.ssh import scripts
from paceline._launch.ssh.host import Host, HostError


def choose_gpus(host: Host, variables: Mapping[str, str]) -> tuple[dict[str, str], str]:
    """Returns the variables that hide the GPUs of other users, and the choice in words.

    `variables` are those of --env.
    """
    lines = host.run(scripts.PROBES, "list_gpus").splitlines()[:1000]
    gpus = [gpu for line in lines if (gpu := re.fullmatch(r"(\d{1,4}), ([\w-]+), (.{1,80})", line))]
    names = {gpu[1]: gpu[3] for gpu in gpus}
    busy = []
    if host.settings.gpus is not None:
        chosen = list(map(str, host.settings.gpus))
        absent = set(chosen) - names.keys()
        if names and absent:
            raise HostError(f"it has no GPU {min(absent)}; choose its gpus from {', '.join(names)}")
    elif "chosen" in lines or "CUDA_VISIBLE_DEVICES" in variables:
        return {}, "the GPUs of CUDA_VISIBLE_DEVICES"
    else:
        busy = [gpu[1] for gpu in gpus if f"busy {gpu[2]}" in lines]
        chosen = [number for number in names if number not in busy]
        if busy and not chosen:
            raise HostError(f"others use all its GPUs; wait, or share one with gpus = [{busy[0]}] in --on hosts.toml")
    text = ", ".join(f"GPU {number} ({names.get(number, 'unknown')})" for number in chosen) or "no NVIDIA GPU"
    visible = {"CUDA_DEVICE_ORDER": "PCI_BUS_ID", "CUDA_VISIBLE_DEVICES": ",".join(chosen)}
    return (visible, f"{text}, and not GPU {', '.join(busy)}, which others use") if busy else ({}, text)


def find_direct_address(host: Host, addresses: Sequence[str]) -> str | None:
    for address in addresses:
        ip, _, port = re.sub(r"[][]", "", address).rpartition(":")
        try:
            parsed = ipaddress.ip_address(ip)
            if parsed.is_loopback:
                continue
            is_ours = parsed.is_global or ip == host.caller
        except ValueError:  # A name from --advertise.
            is_ours = True
        if host.run(scripts.PROBES, "try_port", ip, port) and (is_ours or _arrives_here(host, ip, port)):
            return address
    return None


def _arrives_here(host: Host, ip: str, port: str) -> bool:
    """In the host's network, a private address may be another machine's.

    So our kernel must list the host's connection too.
    """
    with host.holding(scripts.PROBES, "dial", ip, port) as line:
        ports = re.search(r":(\w{4}) \w+:(\w{4}) ", line)
        tables = "".join(path.read_text() for path in Path("/proc/net").glob("tcp*"))
        return bool(ports and re.search(rf":{ports[2]} \w+:{ports[1]} ", tables))
