"""The command line as a whole: help, start-up, colour, completion, one way to name things."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from peer.cli import cli
from peer.core.programs import restrict_search_path
from tests.support.peer_cli import PeerCli, make_network

COMMON = {"--home", "--network", "--as", "--json"}
SLOW = {"pydantic", "cryptography", "croniter", "watchdog"}


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    return make_network(tmp_path_factory.mktemp("shape"))


def commands(group: click.Group, context: click.Context) -> Iterator[tuple[str, click.Command]]:
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        inner = click.Context(command, info_name=name, parent=context)
        yield inner.command_path, command
        if isinstance(command, click.Group):
            yield from commands(command, inner)


EVERY = dict(commands(cli, click.Context(cli, info_name="peer")))


def test_every_command_takes_the_common_options() -> None:
    for path, command in EVERY.items():
        taken = {name for option in command.params for name in option.opts}
        assert taken >= COMMON, path


def test_every_command_shows_an_example() -> None:
    for path, command in EVERY.items():
        shown = command.get_help(click.Context(command, info_name=path))
        assert "\n    peer " in shown, path


def modules(peer: PeerCli, *words: str) -> set[str]:
    """What a command imports, and not what measuring coverage does."""
    # Neither what the tests set: variables of settings are looked at for typing mistakes.
    foreign = ("COVERAGE", "PEER_CHECKS_", "PEER_WORK_SANDBOX")
    env = {k: v for k, v in peer.environment.items() if not k.startswith(foreign)}
    env = restrict_search_path(env)  # A relative PATH entry would cost one more import.
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "peer", *words],
        capture_output=True,
        text=True,
        env=env,
        cwd=peer.base,
    )
    assert done.returncode == 0, done.stderr
    lines = [line for line in done.stderr.splitlines() if line.startswith("import time:")]
    return {line.rpartition("|")[2].strip() for line in lines}


def test_help_imports_no_command(peer: PeerCli) -> None:
    loaded = modules(peer, "--help")
    ours = {name for name in loaded if name.startswith(("peer", "soma_protocol", "soma_registry"))}
    assert ours <= {
        "peer",
        "peer.cli",
        "peer.cli.options",
        "peer.formatting.output",
        "peer.cli.errors",
        "protocol",
        "soma_protocol.errors",
    }
    assert "orjson" not in loaded
    assert "sqlite3" not in loaded


def test_what_is_slow_is_imported_only_where_it_is_needed(peer: PeerCli) -> None:
    def roots(*words: str) -> set[str]:
        return {name.partition(".")[0] for name in modules(peer, *words)}

    for words in (("inbox", "--json"), ("outbox",), ("feed",), ("quarantine", "list")):
        assert not roots(*words, "--as", "librarian") & SLOW, words
    assert "peer.mail.send" not in modules(peer, "inbox", "--as", "librarian")
    peer("send", "--as", "core", "librarian", "hello")
    assert not roots("send", "--as", "core", "librarian", "hello") & (SLOW - {"cryptography"})
    peer.tick_all(2)
    peer("tick", "--as", "core")
    assert not roots("tick", "--as", "core") & (SLOW - {"cryptography"}), "an idle tick"


@pytest.mark.parametrize(
    ("words", "files_max"),
    [
        (("inbox", "--as", "librarian", "--json"), 41),
        (("send", "--as", "core", "scout", "hello"), 59),
        (("tick", "--as", "core"), 130),
    ],
)
def test_a_command_loads_few_files_of_ours(
    peer: PeerCli, words: tuple[str, ...], files_max: int
) -> None:
    """Each costs a third of a millisecond, hundreds of times a day."""
    peer.tick_all(2)  # so that nothing is new
    ours = {
        name
        for name in modules(peer, *words)
        if name.startswith(("peer", "soma_protocol", "soma_registry"))
    }
    # Run or imported by name, and so not listed.
    ours |= {"peer.__main__", "peer.cli.commands", f"peer.cli.commands.{words[0]}"}
    assert len(ours) <= files_max, f"{len(ours)}: {sorted(ours)}"


def test_checks_are_loaded_by_ticks_alone(peer: PeerCli) -> None:
    assert "peer.health.self_checks" not in modules(peer, "send", "--as", "core", "scout", "hello")
    loaded = modules(peer, "tick", "--as", "core")
    assert "peer.health.self_checks" in loaded
    assert "peer.storage.remote_peers" not in loaded, "few clusters have links"


def test_help_shows_thirteen_commands_and_how_to_see_the_rest(peer: PeerCli) -> None:
    short = peer("--help").stdout
    assert peer.run([]).stderr == peer("help").stdout == short
    shown = re.search(r"^Commands:\n((?:  .+\n)+)", short, re.MULTILINE)
    assert shown is not None
    assert len(shown[1].splitlines()) == 13
    assert "peer help --all" in short
    everything = peer("help", "--all").stdout
    for path in EVERY:
        if path.count(" ") == 1:
            assert f"\n  {path.removeprefix('peer ')} " in everything, path
    assert peer("help", "vote", "cast").stdout == peer("vote", "cast", "--help").stdout
    peer("help", "sned", code=2)
    peer("help", "send", "more", code=2)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("create", "peer init"),
        ("setup", "peer init"),
        ("ls", "peer inbox"),
        ("whoami", "peer status"),
        ("endorse", "peer knowledge endorse"),
    ],
)
def test_what_people_type_first_leads_to_the_right_command(
    peer: PeerCli, typed: str, meant: str
) -> None:
    assert f"`{meant}" in peer(typed, "x", code=2).stderr


def test_nothing_typed_is_help_and_a_slip_is_one_line(peer: PeerCli) -> None:
    said = peer.run([])
    assert (said.exit_code, said.stdout) == (2, "")
    assert "First steps" in said.stderr
    assert "send" in peer("sned", "x", code=2).stderr, "a suggestion"
    assert "peer send --help" in peer("send", "--bogus", code=2).stderr
    assert "--" in peer("send", "--as", "core", "librarian", "-5 degrees", code=2).stderr
    assert "peer outbox cancel --help" in peer("outbox", "cancel", code=2).stderr
    peer("tick", "more", code=2)
    assert peer("--version").stdout.startswith("soma-network ")
    assert "Usage: peer send" in peer("send", "-h").stdout


def at_terminal(peer: PeerCli, *words: str, env: dict[str, str]) -> str:
    leader, follower = pty.openpty()
    process = subprocess.Popen(
        peer.build_argv(*words),
        stdin=subprocess.DEVNULL,
        stdout=follower,
        stderr=follower,
        env={**peer.environment, "TERM": "xterm", **env},
    )
    os.close(follower)
    said = b""
    try:
        while data := os.read(leader, 65536):
            said += data
    except OSError:  # EIO: closed at the other end
        pass
    os.close(leader)
    assert process.wait(20) == 0
    return said.decode()


def test_colour_only_at_a_terminal_and_never_with_no_color(peer: PeerCli) -> None:
    words = ("peers", "--as", "core")
    assert "\x1b[" in at_terminal(peer, *words, env={})
    assert "\x1b[" not in at_terminal(peer, *words, env={"NO_COLOR": "1"})
    assert "\x1b[" not in at_terminal(peer, *words, env={"TERM": "dumb"})
    assert "\x1b[" not in at_terminal(peer, *words, "--json", env={})
    assert "\x1b[" not in peer(*words).stdout


def test_a_terminal_that_knows_only_ascii_is_no_reason_to_fail(peer: PeerCli) -> None:
    said = peer.run(["peers", "--as", "core"], env={"PYTHONIOENCODING": "ascii"})
    assert (said.exit_code, said.stderr) == (0, "")
    assert "librarian" in said.stdout


def test_a_closed_stdout_is_no_reason_to_fail(peer: PeerCli) -> None:
    words = [
        "sh",
        "-c",
        'exec "$@" >&-',
        "sh",
        *map(os.fsdecode, peer.build_argv("peers", "--as=core")),
    ]
    done = subprocess.run(words, env=peer.environment, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shells_can_complete(peer: PeerCli, shell: str) -> None:
    script = peer("completion", shell).stdout
    assert "_PEER_COMPLETE" in script
    assert peer("completion", shell, "--json").json == {"shell": shell, "script": script[:-1]}


@pytest.mark.parametrize(
    ("typed", "position", "found"),
    [
        ("peer in", 1, "inbox"),
        ("peer network c", 2, "create"),
        ("peer send --rep", 2, "--reply-to"),
        ("peer completion z", 2, "zsh"),
        ("peer send --kind q", 3, "question"),
    ],
)
def test_completion_finds_what_begins_so(
    peer: PeerCli, typed: str, position: int, found: str
) -> None:
    env = {"_PEER_COMPLETE": "bash_complete", "COMP_WORDS": typed, "COMP_CWORD": str(position)}
    assert found in peer.run([], env=env).stdout


def test_shells_are_not_kept_waiting(peer: PeerCli) -> None:
    peer.env.update({"_PEER_COMPLETE": "bash_complete", "COMP_WORDS": "peer ", "COMP_CWORD": "1"})
    try:
        loaded = modules(peer)
    finally:
        peer.env.clear()
    assert not {name for name in loaded if name.startswith("peer.cli.")} - {
        "peer.cli.options",
        "peer.formatting.output",
        "peer.cli.errors",
    }


def test_main_can_be_called(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    from peer.cli import main

    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("soma-network")
    assert main(["inbox", "--home", str(tmp_path)]) == 3
    assert capsys.readouterr().err.startswith("peer: no peer")
