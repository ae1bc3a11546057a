"""Run the demo: a team of agents, a linked cluster with a liar in it, and the acts of extensions.

Two machines run the real commands and services, and the agents of `sample_network/`. The demo
prints the commands with their own output, and checks each claim of its narration against that
output. It waits only for conditions, and ends all of its processes however it ends itself.
"""

from __future__ import annotations

import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from peer.home.extension_points import list_hooks
from peer.interfaces.demo.hooks import DemoHooks
from peer.interfaces.demo.narrator import OUTPUT_WIDTH, Narrator, PrintLine
from peer.interfaces.demo.scenes import Demo
from peer.platform.programs import find_program
from peer.platform.shell import join_command, quote_argument
from peer.platform.system import list_stop_signals
from soma_protocol.errors import UsageError

_SETTINGS = {"COLUMNS": str(OUTPUT_WIDTH), "PEER_MEMORY_INJECT": "words"}


def run_demo(path: str | None, print_line: PrintLine) -> dict[str, object]:
    """Run the demo. Call it in the main thread, because it handles the signals that stop it.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        print_line: Receives each line of output.

    Returns:
        The `folder`, the `scores` that the second cluster has given, by author, the results of
        further acts, and the command that opens the `dashboard`.

    Raises:
        UsageError: The directory is not empty or cannot be created.
        SomaError: A program is missing, a command failed, or its output contradicts the narration.
    """
    acts = list_hooks(DemoHooks)
    settings = dict(_SETTINGS)
    for act in acts:
        settings |= act.prepare()
    folder = Path(prepare_empty_folder(path))
    demo = Demo(folder, Narrator(print_line, folder), settings)
    with ExitStack() as cleanup:
        for number in list_stop_signals():
            previous_handler = signal.signal(number, signal.default_int_handler)
            cleanup.callback(signal.signal, number, previous_handler)
        cleanup.callback(demo.shop.power_off)
        cleanup.callback(demo.depot.power_off)
        demo.set_up_teams()
        demo.show_question()
        demo.show_failure()
        demo.show_link()
        results: dict[str, object] = {"scores": demo.show_reputation()}
        for act in acts:
            results |= act.play(demo)
    dashboard = f"{get_peer_command()} web --home {quote_argument(str(demo.shop.home))}"
    print_line(f"\nEverything has stopped. When you are done, delete {folder}")
    print_line(f"To see the shop's team in the dashboard, run:\n\n  {dashboard}")
    return {"folder": str(folder), **results, "dashboard": dashboard}


def prepare_empty_folder(path: str | None) -> str:
    """Create `path`, or a temporary directory if it is None, and return the absolute path.

    Raises:
        UsageError: The directory is not empty or cannot be created.
    """
    try:
        if path is None:
            return tempfile.mkdtemp(prefix="soma-demo-")
        os.makedirs(path, exist_ok=True)
        has_content = bool(os.listdir(path))
    except OSError as error:
        raise UsageError(
            f"{path or 'a temporary folder'} cannot be used ({error.strerror}); specify a new "
            "folder"
        ) from error
    if has_content:
        raise UsageError(
            f"{path} is not empty; specify a new folder, or omit it to use a temporary one"
        )
    return os.path.abspath(path)


def get_peer_command() -> str:
    """Return the shell command with which the user can run this `peer` program again."""
    invoked_path = sys.argv[0]
    name = os.path.basename(invoked_path)
    if name not in ("peer", "soma-peer"):
        return join_command([sys.executable, "-m", "peer"])
    resolved_path = find_program(name)
    if (
        resolved_path is not None
        and os.path.exists(invoked_path)
        and os.path.samefile(resolved_path, invoked_path)
    ):
        return name
    return join_command([invoked_path])
