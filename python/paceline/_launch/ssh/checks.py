"""Tries what a script may need on a host, before the host joins: its GPUs, a Triton kernel, and the compiled packages.

Only the training shows what a script really uses. So the user hears of each fault and its way out, and the host still
joins.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from paceline._launch.ssh import probes, scripts
from paceline._launch.ssh.host import Host, HostError, Unreachable, exports

_SECONDS = 600  # For one check. Those of checks.sh end sooner.


class Checks:
    """`python` and `variables` are those of the host's workers."""

    def __init__(self, host: Host, python: str, variables: Mapping[str, str]) -> None:
        self._host, self._python, self._variables = host, python, dict(variables)

    def prepare_gpus(self, install_compiler: Callable[[], str]) -> dict[str, str]:
        """Returns further variables for the workers.

        `install_compiler` returns the path of a C compiler on the host.
        """
        host, added = self._host, {}
        if not self._call("has_gpu"):
            return {}
        self._variables |= probes.choose_gpus(host, self._variables)[0]
        if build := self._call("try_gpu"):
            way_out = "name another python, or set UV_TORCH_BACKEND in env, in --on hosts.toml"
            host.say(f"has a GPU, but its PyTorch {build[-40:]} uses only the CPU; {way_out}")
            return {}
        if self._call("lacks_compiler"):
            try:
                self._variables["CC"] = added["CC"] = install_compiler()
            except Unreachable:
                raise
            except HostError as error:
                host.say(f"cannot install a C compiler: {error}")
        if fault := self._call("try_triton"):
            command = self._call("name_build_tools")
            way_out = (
                f"Type `{command[:100]}` there"
                if command
                else "Update its driver, or choose other gpus in --on hosts.toml"
            )
            host.say(f"cannot run Triton kernels, which TRL and torch.compile need ({fault[:300]}). {way_out}")
        return added

    def try_imports(self, modules: Sequence[str]) -> None:
        way_out = (
            "build it there with `pip install --no-build-isolation`, and name that environment with --remote-python"
        )
        for module in modules:
            if fault := self._call("try_import", module):
                self._host.say(
                    f"cannot import the compiled package {module} ({fault[:300]}). If the script needs it, {way_out}"
                )

    def _call(self, function: str, *args: str) -> str:
        script = exports(self._variables) + scripts.CHECKS
        return self._host.run(
            script, f"{self._host.cache}/envs", function, self._python, *args, seconds=_SECONDS
        ).strip()
