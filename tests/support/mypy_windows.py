"""A mypy plugin that lets tests and benchmarks use POSIX-only names under `--platform win32`.

Tests that call `os.mkfifo` or send `SIGKILL` do not run on Windows, but mypy cannot know that, and
its configuration has no sections by platform. Product code is checked in full on every platform,
and so are the tests on Linux and macOS.
"""

from __future__ import annotations

from mypy.options import Options
from mypy.plugin import Plugin


class WindowsPlugin(Plugin):
    def __init__(self, options: Options) -> None:
        super().__init__(options)
        if options.platform == "win32":
            for pattern in ("tests.*", "benchmarks.*"):
                options.per_module_options[pattern] |= {
                    "disable_error_code": ["attr-defined"],
                    # A missing name has the type Any, and needs no `type: ignore`.
                    "disallow_subclassing_any": False,
                    "warn_return_any": False,
                    "warn_unused_ignores": False,
                }
            options.build_per_module_cache()


def plugin(version: str) -> type[Plugin]:
    return WindowsPlugin
