"""Run the demo in a directory of its own, and leave no process behind.

Three machines run the real commands. The demo prints the commands with excerpts of their output,
and checks each claim of its narration. It waits only for conditions, and ends all of its processes
after a failure or a stop signal too.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

from peer.interfaces.demo.narrator import Narrator, PrintLine
from peer.interfaces.demo.scenes import Demo
from peer.platform.programs import find_program
from peer.platform.shell import join_command, quote_argument
from peer.platform.system import list_stop_signals
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import UsageError


def run_demo(path: str | None, print_line: PrintLine) -> dict[str, object]:
    """Run the demo. Call it in the main thread, because it handles the signals that stop it.

    Args:
        path: A new or empty directory, which is kept. None selects a temporary one, which is not.
        print_line: Receives each line of output.

    Returns:
        The `answers` by agent, the peers that were `dead`, the `insight` that crossed the link, the
        `scores` by author, the peers that were `halted`, and the euros of all `refunds`. With a
        path, the `folder` and the command for its `dashboard` are not None.

    Raises:
        UsageError: The directory is not empty or cannot be created.
        SomaError: A command failed, or its output contradicts the narration.
    """
    with ExitStack() as cleanup:
        for number in list_stop_signals():
            cleanup.callback(signal.signal, number, signal.signal(number, _interrupt_once))
        folder = Path(_prepare_folder(path, cleanup))
        demo = Demo(folder, Narrator(print_line), cleanup)
        cleanup.callback(_ignore_stop_signals)
        demo.set_up()
        results: dict[str, object] = {
            "answers": demo.show_answers(),
            "dead": demo.show_dead_machine(),
            "insight": demo.show_link(),
            "scores": demo.show_reputation(),
            "halted": demo.show_halt(),
            "refunds": demo.show_payment(),
        }
    if not folder.exists():
        print_line("\nEverything has stopped, and the demo's files are deleted.")
        return results | {"folder": None, "dashboard": None}
    dashboard = f"{get_peer_command()} web --home {quote_argument(str(demo.laptop.home))}"
    print_line(f"\nEverything has stopped. When you are done, delete {folder}")
    print_line(f"To see the network in the dashboard, run:\n\n  {dashboard}")
    return results | {"folder": str(folder), "dashboard": dashboard}


def _interrupt_once(*_: object) -> None:
    _ignore_stop_signals()
    raise KeyboardInterrupt


def _ignore_stop_signals() -> None:
    """Keep an impatient second Ctrl-C from interrupting the clean-up."""
    for number in list_stop_signals():
        signal.signal(number, signal.SIG_IGN)


def _prepare_folder(path: str | None, cleanup: ExitStack) -> str:
    """Create `path`, or a temporary directory that `cleanup` deletes; return its absolute path."""
    try:
        if path is None:
            return cleanup.enter_context(open_temporary_directory("soma-demo-"))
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
