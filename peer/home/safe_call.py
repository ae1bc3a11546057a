"""Call a handler, a health check or a program adapter without letting it end the caller's loop.

Any exception is returned to the caller. Only `HomeError` still propagates, because a full
disk would otherwise look like a bug in the application's code.
"""

from __future__ import annotations

from collections.abc import Callable

from soma_protocol.errors import HomeError


def call_safely[**P, T](
    function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T | Exception:
    """Call a function and return its result, or the exception that it raised.

    Raises:
        HomeError: The function raised it. This is the only exception that propagates.
    """
    try:
        return function(*args, **kwargs)
    except HomeError:
        raise
    except Exception as error:  # noqa: BLE001 - The caller reports the error.
        return error
