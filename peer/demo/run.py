"""Run `peer demo`, in which five peers go through one simulated day.

The demo is non-interactive and mocks nothing: the output is read from the network, and its folder
is kept for inspection. By the peers' clocks the day starts 24 hours ago and ends now, so real
commands can continue from there.
"""

from __future__ import annotations

import os
import sys
import tempfile

from peer.core.clock import SystemClock, SystemEntropy
from peer.demo.fixture import CLUSTER, NEWCOMER, PEERS, STEWARD, DemoNetwork, OffsetClock
from peer.demo.narrator import Narrator, PrintLine
from peer.demo.script import ROUND_LEAD_MS, SCRIPT_DURATION_MS, DemoScript, ItemSent
from peer.platform.programs import find_program
from peer.platform.shell import join_command, quote_argument
from soma_protocol.errors import UsageError


def run_demo(path: str | None, print_line: PrintLine) -> int:
    """Run the five-peer demo and return the exit code 0.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        print_line: Receives each line of output.

    Raises:
        UsageError: The directory is not empty or cannot be created.
    """
    folder = prepare_empty_folder(path)
    home = os.path.join(folder, "home")
    share = os.path.join(folder, "share")
    clock = OffsetClock(SystemClock(), SCRIPT_DURATION_MS + ROUND_LEAD_MS)
    network = DemoNetwork(home, share, clock, lambda name: SystemEntropy(), lambda name: None)
    try:
        _print_introduction(network, folder, print_line)
        narrator = Narrator(network, print_line)
        script = DemoScript(network, narrator.print_event)
        script.run_until_last_round()
        script.run_last_round()
        narrator.print_summary()
        _print_next_steps(network, narrator.get_first_question(), print_line)
    finally:
        network.close()
    return 0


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


def _print_introduction(network: DemoNetwork, folder: str, print_line: PrintLine) -> None:
    print_line("This demo simulates one day of five peers that share only a folder. They tick")
    print_line("every six hours, ending now. There is no server, and every event below is real.")
    print_line("")
    print_line(f"{STEWARD} creates the network {CLUSTER} (root {network.root}).")
    names = [name for name in PEERS if name != NEWCOMER]
    print_line(
        f"{', '.join(names[:-1])} and {names[-1]} join; {STEWARD} admits each by its fingerprint."
    )
    print_line(f"The shared folder (share/) and the home (home/) are in {folder}")


def _print_next_steps(network: DemoNetwork, question: ItemSent, print_line: PrintLine) -> None:
    executable = get_peer_command()
    home = quote_argument(network.home)
    print_line("")
    print_line("Commands to try next (after `tick --all`, scout has core's message)")
    for command, name in (
        ("inbox", "core"),
        (f"thread {question.id[:8]}", question.author),
        (f"trace {question.id[:8]}", question.author),
        ("knowledge list drives", "core"),
        ("quarantine list", "core"),
        ("tick --all", None),
        ("inbox", "scout"),
        ("peers", "warden"),
    ):
        as_option = "" if name is None else f" --as {name}"
        print_line(f"  {executable} {command} --home {home}{as_option}")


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
