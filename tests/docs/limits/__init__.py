"""Generate `docs/reference/limits.md`, and find the limits that it forgets.

`page.md.in` is the page, with `{MODULE:CONSTANT}` in place of each value. The constant's name gives
the unit. Every other constant that is named like a limit must be declared in `internal.txt`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from fnmatch import fnmatchcase
from pathlib import Path
from pkgutil import resolve_name

from tests.docs.pages import ROOT

_TEMPLATE = Path(__file__).with_name("page.md.in")
_INTERNAL = Path(__file__).with_name("internal.txt")
_PLACEHOLDER = r"\{([\w.]+):(\w+)\}"
_LIMIT = (
    r"(?m)^(_?(?:[A-Z\d_]+_)?MAX_[A-Z\d_]+"
    r"|[A-Z\d_]*(?:TIMEOUT|TTL|LIFETIME|RETENTION|KEEP|KEPT|LIMIT)_(?:MS|S|MINUTES|DAYS|BYTES)"
    r"|[A-Z\d_]+_MAX)(?::.*)? = "
)
_SECONDS = {"DAYS": 86_400, "HOURS": 3_600, "MINUTES": 60, "S": 1, "MS": 0.001}
_TIME_UNITS = {"day": 86_400, "hour": 3_600, "minute": 60, "second": 1}
_SIZE_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "MB": 10**6, "kB": 1_000, "KiB": 1 << 10, "bytes": 1}


def render_page() -> str:
    """Return the page with the values in the code."""
    return re.sub(_PLACEHOLDER, _format_limit, _TEMPLATE.read_text(encoding="utf-8"))


def list_unstated_limits() -> Iterator[str]:
    """Yield each limit, as `MODULE:CONSTANT`, that is neither on the page nor declared internal."""
    stated = set(re.findall(_PLACEHOLDER, _TEMPLATE.read_text(encoding="utf-8")))
    lines = re.findall(r"(?m)^([\w.*]+): (.*(?:\n .*)*)", _INTERNAL.read_text(encoding="utf-8"))
    for root in (ROOT / "peer", ROOT / "protocol", ROOT / "registry"):
        for path in sorted(root.rglob("*.py")):
            module = ".".join(path.relative_to(root).with_suffix("").parts)
            package = module.rpartition(".")[0]
            internal = " ".join(names for key, names in lines if fnmatchcase(package, key)).split()
            for name in re.findall(_LIMIT, path.read_text(encoding="utf-8")):
                is_internal = any(fnmatchcase(name.lstrip("_"), pattern) for pattern in internal)
                if not is_internal and (module, name) not in stated:
                    yield f"{module}:{name}"


def _format_limit(placeholder: re.Match[str]) -> str:
    module, name = placeholder.groups()
    if module == "limits":
        module = "soma_protocol.limits"
    value = resolve_name(f"{'' if module.startswith('soma_') else 'peer.'}{module}:{name}")
    words = name.upper().split("_")
    if isinstance(value, timedelta):
        return _format_seconds(value.total_seconds())
    if words[-1] in _SECONDS:
        return _format_seconds(value * _SECONDS[words[-1]])
    if "BYTES" in words:
        unit = next(unit for unit, size in _SIZE_UNITS.items() if value % size == 0)
        return f"{value // _SIZE_UNITS[unit]:,} {unit}"
    return f"{value:,} characters" if "CHARS" in words else f"{value:,}"


def _format_seconds(seconds: float) -> str:
    unit = next(unit for unit, length in _TIME_UNITS.items() if seconds % length == 0)
    count = int(seconds // _TIME_UNITS[unit])
    return f"{count:,} {unit}{'' if count == 1 else 's'}"
