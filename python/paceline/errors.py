"""Paceline raises one of these classes. Each matches an error code of the C++ library."""

from __future__ import annotations

import re

__all__ = [
    "Cancelled",
    "ContractError",
    "Corruption",
    "DeadlineExceeded",
    "Error",
    "InvalidArgument",
    "NotFound",
    "Refused",
    "Unavailable",
]


def printable(text: str) -> str:
    """Replaces the characters with which a peer's text could control a terminal."""
    return re.sub(r"[\x01-\x08\x0b-\x1f\x7f-\x9f]", " ", text)


class Error(Exception):
    """The base class of all errors of Paceline.

    Attributes
    ----------
    what : str
        The thing, and what is wrong with it.
    fix : str
        The way out, or an empty text.
    where : str
        The option, or the file and the line, or an empty text.
    """

    def __init__(self, what: str, fix: str = "", where: str = "") -> None:
        super().__init__(what, fix, where)
        self.what = printable(what)
        self.fix = printable(fix)
        self.where = where

    def __str__(self) -> str:
        text = f"{self.where}: {self.what}" if self.where else self.what
        if not self.fix:
            return text
        return f"{text.rstrip()}\n{self.fix}" if "\n" in text else f"{text}; {self.fix}"


class InvalidArgument(Error, ValueError):
    """An argument or a file is wrong."""


class NotFound(Error, LookupError):
    """The named file, run or cluster does not exist."""


class Unavailable(Error, ConnectionError):
    """A peer is gone, or the run cannot go on. A later try may work."""


class DeadlineExceeded(Error, TimeoutError):
    """An operation took too long. Try again, or raise its time limit."""


class Corruption(Error, ValueError):
    """A file or a message is damaged."""


class Refused(Error, PermissionError):
    """The operating system has refused a port, a folder, memory or a permission."""


class Cancelled(Error):
    """Somebody has stopped the run."""


class ContractError(Error, AssertionError):
    """A policy has broken the rules for all policies. `what` shows the events that lead to it."""
