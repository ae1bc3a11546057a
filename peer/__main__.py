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


def main() -> int:
    """Run the command in `sys.argv` and return its exit code."""
    if sys.argv[1:2] == ["hook"]:
        from peer.extensions.sessions.hooks.fast_hook import PROMPT_EVENTS, can_skip_hook

        if can_skip_hook(sys.argv[1:]):
            return 0
        if len(sys.argv) > 2 and sys.argv[2] in PROMPT_EVENTS:
            gc.disable()
            from peer.extensions.sessions.hooks.prompt_hook import answer_prompt_hook

            if answer_prompt_hook(sys.argv[1:]):
                os._exit(0)  # All is committed and flushed, and a shutdown is slow.
            gc.enable()
    if sys.argv[1:2] in (["status"], ["task"], ["tick"]):
        gc.set_threshold(150_000)  # Their imports alone would trigger a collection of 15 ms.
    from peer.interfaces.cli import main
    from peer.kernel.platform import restrict_own_search_path

    # Libraries such as webbrowser look up programs by name themselves.
    restrict_own_search_path()
    try:
        return main()
    finally:
        gc.freeze()  # Skips the final garbage collection, which would take 4 ms.


if __name__ == "__main__":
    sys.exit(main())
