"""The demo: five peers in a fresh folder play a day in a moment, and a narrator says what happened.

It asks nothing and fakes nothing: every line is read off what the network did, and the folder stays
behind to be looked into. The day began 24 hours ago by the peers' clocks and ends now, so that
commands typed afterwards simply go on.
"""

from __future__ import annotations

import os
import shlex
import sys
import tempfile

from peer.core.clock import SystemClock, SystemEntropy
from peer.core.programs import find_program
from peer.demo.fixture import CLUSTER, NEWCOMER, PEERS, STEWARD, DemoNetwork, OffsetClock
from peer.demo.narrator import Narrator, PrintLine
from peer.demo.script import ROUND_LEAD_MS, SCRIPT_DURATION_MS, DemoScript, ItemSent
from soma_protocol.errors import UsageError


def run_demo(path: str | None, print_line: PrintLine) -> int:
    """Play the demo in a new or empty folder (None: a temporary one that stays); returns 0.

    UsageError where the folder holds something or cannot be made.
    """
    folder = prepare_empty_folder(path)
    home = os.path.join(folder, "home")
    share = os.path.join(folder, "share")
    clock = OffsetClock(SystemClock(), SCRIPT_DURATION_MS + ROUND_LEAD_MS)
    stage = DemoNetwork(home, share, clock, lambda name: SystemEntropy(), lambda name: None)
    try:
        _print_introduction(stage, folder, print_line)
        narrator = Narrator(stage, print_line)
        story = DemoScript(stage, narrator.print_event)
        story.run_until_last_round()
        story.run_last_round()
        narrator.print_summary()
        _print_next_steps(stage, narrator.get_first_question(), print_line)
    finally:
        stage.close()
    return 0


def prepare_empty_folder(path: str | None) -> str:
    """The full path of a new or empty folder, None: a temporary one; UsageError else."""
    try:
        if path is None:
            return tempfile.mkdtemp(prefix="soma-demo-")
        os.makedirs(path, exist_ok=True)
        full = bool(os.listdir(path))
    except OSError as error:
        raise UsageError(
            f"{path or 'a temporary folder'} cannot be used ({error.strerror}); name a new folder"
        ) from error
    if full:
        raise UsageError(f"{path} is not empty; name a new folder, or none for a temporary one")
    return os.path.abspath(path)


def _print_introduction(network: DemoNetwork, folder: str, print_line: PrintLine) -> None:
    print_line(
        "A day of five peers that share nothing but a folder, in fast motion: a round of ticks"
    )
    print_line("every six hours, the last one now. No server runs, and every line really happened.")
    print_line("")
    print_line(f"{STEWARD} founds the network {CLUSTER} (root {network.root}).")
    first = [name for name in PEERS if name != NEWCOMER]
    print_line(
        f"{', '.join(first[:-1])} and {first[-1]} join; {STEWARD} admits each by its fingerprint."
    )
    print_line(f"All of it stays in {folder}: share/ is what they share, home/ is private.")


def _print_next_steps(network: DemoNetwork, question: ItemSent, print_line: PrintLine) -> None:
    call = get_peer_command()
    home = shlex.quote(network.home)
    print_line("")
    print_line("Where to look next; the ticks wake scout, too, and bring it what core wrote")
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
        who = "" if name is None else f" --as {name}"
        print_line(f"  {call} {command} --home {home}{who}")


def get_peer_command() -> str:
    """How to call this program again from the shell that called it now."""
    called = sys.argv[0]
    name = os.path.basename(called)
    if name not in ("peer", "soma-peer"):
        return f"{shlex.quote(sys.executable)} -m peer"
    found = find_program(name)
    if found is not None and os.path.exists(called) and os.path.samefile(found, called):
        return name
    return shlex.quote(called)
