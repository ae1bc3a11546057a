"""The doctor's test of the sandbox."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from peer.engines.sandbox.launch import is_srt_outdated
from peer.engines.sandbox.probe import (
    SANDBOX_REMEDY,
    SandboxProblem,
    find_missing_programs,
    install_srt,
    record_working_sandbox,
    run_probe,
    update_sandbox_problem,
)
from peer.engines.settings import WORK
from peer.home.findings import Findings, finding_ok, finding_warn
from peer.home.local_peer import open_peer
from peer.home.storage.paths import Identity
from peer.platform.programs import find_program
from peer.platform.shell import split_command
from soma_protocol.errors import SomaError

_CHECK = "sandbox"


def check_sandbox(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Test the sandbox once for the machine, and report each peer that has turned it off.

    Args:
        identities: The local peers, each with its directory.
    """
    problems: list[SandboxProblem] | None = None
    for folder, identity in identities:
        try:
            peer = open_peer(folder, identity)
        except SomaError:
            continue  # Other checks report a peer that cannot be opened.
        with closing(peer.home):
            wrap = split_command(peer.settings[WORK].wrap)
            if wrap and not find_program(wrap[0]):
                yield finding_warn(
                    f"{identity.name}: {_CHECK}",
                    f"the setting work.wrap names {wrap[0]}, which is not installed, so no task "
                    "can start",
                    "install that program, or change the setting work.wrap",
                )
            if peer.settings[WORK].sandbox == "off":
                yield finding_warn(
                    f"{identity.name}: {_CHECK}",
                    "turned off: tasks, including other peers', can use your files and keys",
                    f"run `peer config set work.sandbox on --as {identity.name}`",
                )
                continue
            if problems is None:
                problems = find_missing_programs()
                if not problems and (problem := run_probe(peer)):
                    problems.append(problem)
                yield from _describe_problems(problems)
            if not problems:
                # Otherwise the warning would stay until the peer's next task.
                with suppress(SomaError):
                    update_sandbox_problem(peer, is_restricting=False)
                    record_working_sandbox(peer)


def _describe_problems(problems: list[SandboxProblem]) -> Findings:
    for problem in problems:
        fix = install_srt if problem.is_installable else None
        yield finding_warn(_CHECK, f"unavailable, {problem.description}", problem.remedy, fix)
    if not problems and is_srt_outdated():
        text = "sandbox-runtime is outdated, so a hostile command may change protected files"
        yield finding_warn(_CHECK, text, SANDBOX_REMEDY, install_srt)
    elif not problems:
        yield finding_ok(
            _CHECK,
            "the sandbox works: a test command could write its directory and could not see the "
            "home",
        )
