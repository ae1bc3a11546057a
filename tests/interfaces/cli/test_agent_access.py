"""Agents may run only the commands that need no user, and act as their task's owner in a task."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from peer.home.extension_points import list_manifests
from peer.interfaces.cli import cli, main, options
from peer.interfaces.formatting.hints import GIVEN_OPTIONS_KEY
from soma_protocol.errors import HumanNeededError
from tests.support.agent_commands import list_agent_commands

_FOR_USERS = (
    "init, join, run, web, halt, resume, member invite, member admit, member revoke, "
    "member leave, member repair, network move, network inspect, network link add, "
    "channel add, channel invite, channel list, channel remove, backup, restore, "
    "config set, config show, message quarantine list, "
    "charter sign, charter goal add, approve, steward backup, squad add"
)
_FOR_AGENTS = (
    "send, inbox, tick, doctor, status, member list, message reply, "
    "message show, knowledge add, knowledge search, charter show"
)
_REFUSED = ["refused"] * 3
_AS_OWNER = ["agent", "owner", "owner"]
_AS_AGENT = ["agent"] * 3


def parse(args: list[str]) -> list[click.Context]:
    """Return the contexts from the root to the command, without requiring its arguments."""
    contexts = [cli.make_context("peer", args.copy(), resilient_parsing=True)]
    while isinstance(group := contexts[-1].command, click.Group):
        parent = contexts[-1]
        args = [*parent._protected_args, *parent.args]
        if not args and group.callback:
            break
        # A group without a callback runs its default subcommand.
        name, command, args = group.resolve_command(parent, args or [vars(group)["default"]])
        assert command is not None
        contexts.append(command.make_context(name, args, parent, resilient_parsing=True))
    return contexts


def get_access(args: list[str], agent: str, task: str) -> str:
    """Return "refused", or whether the command acts as the "agent" or as the task's "owner"."""
    contexts = parse([*args, "Stop"] if args == ["hook"] else args)
    try:
        for context in contexts:
            if context.command.callback:
                with context:
                    options._check_agent_access(agent, task)
    except HumanNeededError:
        return "refused"
    return str(contexts[-1].meta.get(GIVEN_OPTIONS_KEY, {}).get("as_option", "agent"))


def list_access(args: list[str]) -> list[str]:
    """Return the access of a connected agent, the same in a task, and an unconnected one."""
    callers = (("agent", ""), ("agent", "owner"), ("", "owner"))
    return [get_access(args, agent, task) for agent, task in callers]


@pytest.mark.parametrize(
    ("lines", "access"),
    [
        pytest.param(_FOR_USERS, _REFUSED, id="users"),
        pytest.param(_FOR_AGENTS, _AS_OWNER, id="agents"),
        ("mcp", _AS_AGENT),
        *(
            pytest.param(lines, access, marks=pytest.mark.extensions(extension))
            for extension, lines, access in (
                ("collective", "charter vote cast", _AS_OWNER),
                ("coding", "knowledge import", _REFUSED),
                ("coding", "connect", _REFUSED),
                ("coding", "hook", _AS_AGENT),
                ("coding", "task move, squad skill add", _REFUSED),
                ("coding", "do, status report, task list, task cancel", _AS_OWNER),
                ("coding", "task accept, task merge, task reject", _REFUSED),
                ("coding", "task diff", _AS_OWNER),
            )
        ),
    ],
)
def test_agents_have_the_listed_access(lines: str, access: list[str]) -> None:
    for line in lines.split(", "):
        assert list_access(line.split()) == access, line


@pytest.mark.parametrize("line", ["member leave", "config --json set work.slots 1"])
def test_agent_that_runs_a_command_for_humans_gets_exit_code_6(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PEER_AGENT", "core")
    assert main(["--home", str(tmp_path), *line.split()]) == 6


# Every command that an agent may run, by the extension that adds it.
_AGENT_COMMANDS = {
    "core": (
        "demo, agent list, agent propose, agent read, charter show, "
        "config schedule, doctor, "
        "help, hook, inbox, knowledge add, knowledge ask, knowledge feed, knowledge rate, "
        "knowledge retract, knowledge search, knowledge show, mcp, member list, member reputation, "
        "message alert, "
        "message erase, message reply, message show, message trace, network show, "
        "call, request list, request show, request cancel, request retry, request take, "
        "routine add, routine list, routine remove, send, simulate, status attention, status show, "
        "status spend, tick"
    ),
    "coding": (
        "agent engines, agent sessions, do, handoff start, knowledge export, status report, "
        "task answer, task cancel, task diff, task fetch, task list, task log, task plan, "
        "task retry, task show, task tell, work"
    ),
    "collective": "charter vote cast, charter vote list, charter vote propose",
    "search": "knowledge index",
}


def test_agents_may_run_exactly_the_listed_commands() -> None:
    installed = {"core", *(manifest.name for manifest in list_manifests())}
    lists = [text for name, text in _AGENT_COMMANDS.items() if name in installed]
    assert list_agent_commands() == set(", ".join(lists).split(", "))


def test_agent_may_not_let_the_doctor_fix_anything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PEER_AGENT", "core")
    assert main(["--home", str(tmp_path), "doctor", "--fix"]) == 6


def test_agent_may_not_run_the_job_that_starts_the_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service of the whole home would inherit the agent's sandbox and variables."""
    monkeypatch.setenv("PEER_AGENT", "core")
    assert main(["--home", str(tmp_path), "tick", "--scheduled"]) == 6
