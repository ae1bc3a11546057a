"""Choose a fast path for `peer hook`, before the command line is loaded."""

from __future__ import annotations

import gc
import os

from peer.coding.sessions.hooks.fast_hook import PROMPT_EVENTS, can_skip_hook


def try_fast_hook(argv: list[str]) -> bool:
    """Answer a call of `peer hook` without the command line, or return False if that is needed."""
    if can_skip_hook(argv):
        return True
    if len(argv) > 1 and argv[1] in PROMPT_EVENTS:
        gc.disable()
        from peer.coding.sessions.hooks.prompt_hook import answer_prompt_hook

        if answer_prompt_hook(argv):
            os._exit(0)  # All is committed and flushed, and a shutdown is slow.
        gc.enable()
    return False
