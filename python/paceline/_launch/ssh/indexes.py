"""Finds the installed packages that may have come from a private index.

A host must not look up such a name: anybody can publish it on PyPI, and the host would then run that code. pip and uv do not record the
index of a package. So this module reads which indexes they are set to use, and asks these indexes, but never a public one.
"""

from __future__ import annotations

import base64
import configparser
import contextlib
import http.client
import netrc
import os
import re
import sys
import urllib.error
import urllib.request
from collections.abc import Collection, Iterator
from concurrent import futures
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urljoin, urlsplit

import tomli

from paceline._launch.ssh import terminal

_PUBLIC_HOSTS = {"pypi.org", "pypi.python.org", "download.pytorch.org"}
_VARIABLES = ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_FIND_LINKS"]
_VARIABLES += ["UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL", "UV_FIND_LINKS"]
_KEYS = {"index-url", "extra-index-url", "find-links"}
_REQUIREMENT = re.compile(r"^\s*(-i|-f|--index-url|--extra-index-url|--find-links)[\s=]*(\S+)", re.MULTILINE)
_MAX_PAGE_BYTES = 1 << 26
_SECONDS = 15


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def private_packages(names: Collection[str]) -> set[str]:
    """Takes normalized names. If an index does not answer, each package may be from there."""
    private: set[str] = set()
    for address, is_flat in sorted(set(_configured())) if names else []:
        shown = re.sub(r"(?<=//).*@|\?.*", "", address)  # Without the password.
        try:
            if urlsplit(address).hostname in _PUBLIC_HOSTS:
                continue
            found = _in_listing(address, names) if is_flat else _in_index(address, names)
        except (OSError, ValueError, http.client.HTTPException) as error:
            reason = f" ({error})" if isinstance(error, OSError) else ""  # Other errors may quote the password.
            terminal.say(f"the package index {shown} does not say which packages it has{reason}, so all packages travel as files")
            return set(names)
        if found:
            terminal.say(f"these packages travel as files, because they may be private ones from {shown}: {terminal.some(found)}")
        private |= found
    return private


def _configured() -> Iterator[tuple[str, bool]]:
    """Yields each address, and whether it is a flat list of files, as --find-links takes it."""
    for key, value in [*((name, os.environ.get(name, "")) for name in _VARIABLES), *_pip_settings(), *_project_settings()]:
        is_flat = key == "-f" or normalized(key).endswith("find-links")
        for word in re.split(r"[\s,]+" if key == "UV_FIND_LINKS" else r"\s+", os.path.expandvars(value)):
            if word:
                yield re.sub(r"^[\w.-]+=", "", word), is_flat  # uv allows NAME=ADDRESS.


def _config_folders() -> list[Path]:
    folders = [os.environ.get("XDG_CONFIG_HOME") or "~/.config", *(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")]
    return [Path(folder).expanduser() for folder in folders]


def _pip_files() -> list[Path]:
    named = os.environ.get("PIP_CONFIG_FILE", "")
    folders = [Path("/etc"), Path.home() / ".pip", Path(sys.prefix), *(folder / "pip" for folder in _config_folders())]
    return [] if named == os.devnull else [Path(named), *(folder / "pip.conf" for folder in folders)]


def _pip_settings() -> Iterator[tuple[str, str]]:
    for path in _pip_files():
        settings = configparser.RawConfigParser()
        with contextlib.suppress(configparser.Error, ValueError):  # pip has then installed nothing by this file.
            settings.read(path)
        yield from ((key, value) for section in settings.values() for key, value in section.items() if normalized(key) in _KEYS)


def _project_settings() -> Iterator[tuple[str, str]]:
    """Reads the settings of uv, Poetry and PDM, and the files of requirements."""
    folders = [Path.cwd(), *Path.cwd().parents]
    tables = [_toml(Path(os.environ.get("UV_CONFIG_FILE", "")))]
    if not os.environ.get("UV_NO_CONFIG"):
        tables += [_toml(folder / "uv.toml") for folder in [*folders, Path("/etc/uv"), *(folder / "uv" for folder in _config_folders())]]
    tools = [_toml(folder / "pyproject.toml").get("tool", {}) for folder in folders]
    tables += [tool.get(name, {}) for tool in tools for name in ("uv", "poetry", "pdm")]
    for table in [*tables, *(table.get("pip", {}) for table in tables)]:
        for key in _KEYS & table.keys():
            yield key, table[key] if isinstance(table[key], str) else " ".join(table[key])
        for index in [*table.get("index", []), *table.get("source", [])]:
            is_flat = index.get("format") == "flat" or index.get("type") == "find_links"
            yield "find-links" if is_flat else "index-url", index.get("url", "")
    for path in [*Path.cwd().glob("*requirements*.txt"), *Path.cwd().glob("requirements/*.txt")]:
        yield from _REQUIREMENT.findall(path.read_text(errors="replace"))


def _toml(path: Path) -> dict[str, Any]:
    with contextlib.suppress(OSError, ValueError):
        return tomli.loads(path.read_text())
    return {}


def _in_listing(address: str, names: Collection[str]) -> set[str]:
    if folder := _local(address):
        listing = " ".join(os.listdir(folder)) if folder.is_dir() else folder.read_text(errors="replace")
    elif not (listing := _get(address, _MAX_PAGE_BYTES) or ""):
        raise OSError("there is no such page")
    files = normalized(listing)
    return {name for name in names if re.search(rf"(?<![\w-]){re.escape(name)}-\d", files)}


def _in_index(address: str, names: Collection[str]) -> set[str]:
    if folder := _local(address):
        return set(map(normalized, os.listdir(folder))).intersection(names)
    top = f"{address.rstrip('/')}/"
    with futures.ThreadPoolExecutor(16) as pool:
        pages = pool.map(lambda name: _get(f"{top}{name}/") is not None, names)
        found = {name for name, has_page in zip(names, pages) if has_page}
    if not found and _get(top) is None:  # Some servers answer each request without a valid password with "not found".
        raise OSError("it shows no page")
    return found


def _local(address: str) -> Path | None:
    parts = urlsplit(address)
    return None if parts.scheme in ("http", "https") else Path(unquote(parts.path) if parts.scheme else address).expanduser()


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: object) -> None:
        return None


def _get(address: str, max_bytes: int = 0) -> str | None:
    """Returns the page's start, or None if the server lacks the page. Some servers say that with a redirect to PyPI."""
    parts = urlsplit(address)
    request = urllib.request.Request(parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl())
    login = f"{unquote(parts.username)}:{unquote(parts.password or '')}" if parts.username else ""
    with contextlib.suppress(OSError, netrc.NetrcParseError):
        if not login and (entry := netrc.netrc(os.environ.get("NETRC")).authenticators(parts.hostname or "")):
            login = f"{entry[0]}:{entry[2]}"
    if login:
        request.add_header("Authorization", f"Basic {base64.b64encode(login.encode()).decode()}")
    try:
        with urllib.request.build_opener(_NoRedirects).open(request, timeout=_SECONDS) as page:
            return str(page.read(max_bytes).decode(errors="replace"))
    except urllib.error.HTTPError as error:
        if error.code == 404 or urlsplit(urljoin(address, error.headers.get("Location", ""))).hostname in _PUBLIC_HOSTS:
            return None
        raise
