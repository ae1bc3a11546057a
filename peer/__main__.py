"""Entry point of the `peer` command and of `python -m peer`.

A short command allocates many objects but little garbage, so garbage collection costs more than it
frees. The threshold is raised before any other import, because imports allocate most of the
objects.
"""

from __future__ import annotations

import gc
import os
import sys

gc.set_threshold(50_000, 20, 100)
_LARGE_THRESHOLD = 150_000  # Some commands' imports alone would trigger a collection of 15 ms.


def main() -> int:
    """Run the command in `sys.argv` and return its exit code."""
    if sys.argv[1:-1] == ["--call"] and "PEER_TURN" in os.environ:
        from peer.interfaces.api.function import call_function

        call_function(sys.argv[-1])
        return 0
    try:
        if _try_fast_command(sys.argv[1:]):
            return 0
    except _get_extension_error():
        pass  # The command line meets the same error, and reports it.
    if sys.argv[1:2] in (["inbox"], ["send"], ["status"], ["tick"]):
        gc.set_threshold(_LARGE_THRESHOLD)
    from peer.interfaces.cli import main
    from peer.platform import restrict_own_search_path

    # Libraries such as webbrowser look up programs by name themselves.
    restrict_own_search_path()
    try:
        return main()
    finally:
        gc.freeze()  # Skips the final garbage collection, which would take 4 ms.


def _get_extension_error() -> type[Exception]:
    """Import the class only if an exception occurs, because a fast command cannot afford it."""
    from soma_protocol.errors import ExtensionError

    return ExtensionError


def _try_fast_command(argv: list[str]) -> bool:
    """Call a command's entry in `Manifest.fast_commands`, and return whether it did the work."""
    if not argv or argv[0].startswith("-"):
        return False
    from peer.home.manifest import import_manifests

    for manifest in import_manifests():
        if reference := manifest.fast_commands.get(argv[0]):
            return bool(manifest.load(reference)(argv))
        if argv[0] in manifest.command_traits.get("large", ()):
            gc.set_threshold(_LARGE_THRESHOLD)
    return False


if __name__ == "__main__":
    sys.exit(main())
