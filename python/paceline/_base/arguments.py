"""Checks the integers that a script gives to Paceline.

The module `_worker` takes unsigned 64-bit integers. For any other value its TypeError lists only a C++ signature.
"""

import contextlib
import operator

from paceline.errors import InvalidArgument

MAX_COUNT = 2**63


def checked_count(name: str, value: object, min_value: int = 0) -> int:
    """Returns the value as an `int`. It also takes NumPy's integers, and whole floats such as 1e4.

    Raises
    ------
    InvalidArgument
        The value is not an integer, or is out of range. The message calls it `name`.
    """
    count = None
    if isinstance(value, float) and value.is_integer():
        count = int(value)
    elif hasattr(value, "__index__"):
        with contextlib.suppress(TypeError):  # A tensor has this method, even if it holds floats.
            count = operator.index(value)
    if count is None or count < min_value:
        raise InvalidArgument(f"{name} is {value!r}", f"give an integer of at least {min_value}")
    if count > MAX_COUNT:
        raise InvalidArgument(f"{name} is {value!r}", "give an integer of at most 2**63")
    return count
