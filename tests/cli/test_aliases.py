"""Former names of commands and options keep their meaning, and their limits for agents."""

from __future__ import annotations

from pathlib import Path

import click
import pytest
from click.shell_completion import ShellComplete

from peer.cli import COMMANDS, cli, main, options
from peer.cli.aliases import ALIASES
from peer.formatting.hints import GIVEN_OPTIONS_KEY
from soma_protocol.errors import HumanNeededError

_LINES = Path(__file__).with_name("commands_0_3.txt").read_text(encoding="utf-8").splitlines()
FORMER_COMMANDS = [
    [field.split() for field in line.split("|")] for line in _LINES if not line.startswith("#")
]


def parse(args: list[str]) -> list[click.Context]:
    """Return the contexts from the root to the command, without requiring its arguments."""
    contexts = [cli.make_context("peer", args.copy(), resilient_parsing=True)]
    while isinstance(group := contexts[-1].command, click.Group):
        parent = contexts[-1]
        args = [*parent._protected_args, *parent.args]
        if not args and group.callback:
            break
        # A group without a callback runs its default subcommand.
        name, command, args = group.resolve_command(parent, args or [vars(group)["_default"]])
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


def test_every_former_command_accepts_its_former_options() -> None:
    for words, _, former_options in FORMER_COMMANDS:
        context = parse(words)[-1]
        context.resilient_parsing = False
        context.command.make_parser(context).parse_args(former_options.copy())


@pytest.mark.integration
def test_agents_have_the_listed_access_under_both_names() -> None:
    for words, access, _ in FORMER_COMMANDS:
        current_words = parse(words)[-1].command_path.split()[1:]
        assert list_access(words) == list_access(current_words) == access, words


@pytest.mark.parametrize(
    "line", ["export F", "member export F", "charter --json place F", "charter publish F"]
)
def test_agent_that_runs_a_command_for_humans_gets_exit_code_6(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PEER_AGENT", "core")
    assert main(["--home", str(tmp_path), *line.split()]) == 6


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("--as core --json tasks --all", "task list --all --as core --json"),
        ("outbox --as core cancel abcd", "message cancel abcd --as core"),
        ("outbox --as cancel", "message outbox --as cancel"),
        ("task --home=h --json watch abcd", "task log abcd --follow --home h --json"),
        ("task tail abcd -n 5", "task log abcd -n 5"),
        ("task stop abcd --because --because", "task cancel abcd --reason=--because"),
        ("recall --budget=500 --for-restart", "agent briefing --max-tokens 500"),
        (
            "recall --budget 500 -- --for-restart",
            "knowledge search --max-tokens 500 -- --for-restart",
        ),
        ("schedule --as core install --resident", "config schedule install --daemon --as core"),
        ("status --as log --watch", "status show --watch --as log"),
    ],
)
def test_former_command_line_parses_like_the_current_one(former: str, current: str) -> None:
    actual, expected = (parse(line.split())[-1] for line in (former, current))
    assert current.startswith(actual.command_path.removeprefix("peer "))
    assert (actual.params, actual.meta) == (expected.params, expected.meta)


def test_text_that_resembles_a_former_name_is_unchanged() -> None:
    assert parse(["task", "tell", "abcd", "watch"])[-1].params["text"] == "watch"
    assert parse(["halt", "--because", "--because"])[-1].params["reason"] == "--because"


def test_help_for_a_former_command_explains_the_current_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    for former, current in ALIASES.items():
        if "--" not in former:
            assert main(["help", *former.split()]) == 0
            assert capsys.readouterr().out.startswith(f"Usage: peer {current.partition(' --')[0]} ")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("tas", ["task"]),
        ("mc", []),
        ("task t", ["tell"]),
        ("status r", ["report"]),
        ("status --w", ["--watch"]),
        ("tasks --w", ["--watch"]),
        ("schedule i", ["install"]),
        ("halt --b", []),
    ],
)
def test_completion_understands_former_names_but_offers_current_ones(
    line: str, expected: list[str]
) -> None:
    *args, incomplete = line.split()
    completions = ShellComplete(cli, {}, "peer", "").get_completions(args, incomplete)
    assert [completion.value for completion in completions] == expected


def test_mistyped_former_command_suggests_the_current_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["recal"]) == 2
    assert "'knowledge search'" in capsys.readouterr().err


def test_at_most_30_commands_are_visible_and_no_alias_shadows_one() -> None:
    visible = {name for section in COMMANDS.values() for name in section}
    assert len(visible) <= 30
    assert visible.isdisjoint(ALIASES)
