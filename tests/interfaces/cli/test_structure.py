"""The command line as a whole: help, start-up imports and colour."""

from __future__ import annotations

import os
import pkgutil
import pty
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from peer.home.extension_points import list_manifests
from peer.interfaces.cli import cli, commands, list_help_sections, main
from peer.interfaces.operation import list_operations
from tests.support.imports import list_imports
from tests.support.peer_cli import PeerCli, make_network
from tests.support.processes import ChildProcess

COMMON = {"--home", "--network", "--as", "--json"}
SLOW = {"pydantic", "pydantic_core", "cryptography", "croniter", "watchdog", "yaml"}


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    return make_network(tmp_path_factory.mktemp("shape"))


def walk_commands(
    group: click.Group, context: click.Context
) -> Iterator[tuple[str, click.Command]]:
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        child_context = click.Context(command, info_name=name, parent=context)
        yield child_context.command_path, command
        if isinstance(command, click.Group):
            yield from walk_commands(command, child_context)


ALL_COMMANDS = dict(walk_commands(cli, click.Context(cli, info_name="peer")))


def test_every_command_takes_the_common_options() -> None:
    for path, command in ALL_COMMANDS.items():
        taken = {name for option in command.params for name in option.opts}
        assert taken >= COMMON, path


@pytest.mark.costly
def test_every_command_help_has_an_example() -> None:
    for path, command in ALL_COMMANDS.items():
        help_text = command.get_help(click.Context(command, info_name=path))
        assert "\n    peer " in help_text, path


@pytest.mark.costly
def test_no_summary_of_a_subcommand_is_cut_off_at_80_columns() -> None:
    for path, command in ALL_COMMANDS.items():
        help_text = command.get_help(click.Context(command, terminal_width=78))
        assert "...\n" not in help_text.partition("\nCommands:")[2], path


@pytest.mark.integration
def test_help_imports_no_command_or_storage_module(peer: PeerCli) -> None:
    loaded = list_imports(peer, "--help")
    project_modules = {
        name for name in loaded if name.startswith(("peer", "soma_protocol", "soma_registry"))
    }
    assert project_modules <= {
        *(manifest.package for manifest in list_manifests()),
        "peer",
        "peer.extensions",
        "peer_extensions",
        "peer.interfaces",
        "peer.interfaces.cli",
        "peer.interfaces.cli.groups",
        "peer.home.extension_points",
        "peer.home.manifest",
        "peer.interfaces.cli.options",
        "peer.interfaces.formatting.output",
        "peer.interfaces.cli.errors",
        "peer.home",
        "peer.home.text",
        "peer.interfaces.formatting",
        "peer.interfaces.formatting.hints",
        "peer.platform",
        "peer.platform.dates",
        "peer.platform.terminal",
        "soma_protocol",
        "soma_protocol.errors",
    }
    assert "orjson" not in loaded
    assert "sqlite3" not in loaded


@pytest.mark.integration
def test_frequent_commands_avoid_slow_third_party_imports(peer: PeerCli) -> None:
    def list_packages(*args: str) -> set[str]:
        return {name.partition(".")[0] for name in list_imports(peer, *args)}

    for args in (
        ("inbox", "--json"),
        (
            "message",
            "trace",
        ),
        (
            "knowledge",
            "feed",
        ),
        ("message", "quarantine", "list"),
    ):
        assert not list_packages(*args, "--as", "librarian") & SLOW, args
    assert "peer.bus.mail.send" not in list_imports(peer, "inbox", "--as", "librarian")
    peer("send", "--as", "core", "librarian", "hello")
    assert not list_packages("send", "--as", "core", "librarian", "hello") & (
        SLOW - {"cryptography"}
    )
    peer.tick_all(2)
    peer("tick", "--as", "core")
    assert not list_packages("tick", "--as", "core") & (SLOW - {"cryptography"}), "an idle tick"


NEVER_ON_FAST_PATHS = (
    "extensions.a2a",
    "coding.sessions.connect",
    "coding.sessions.hooks",
    "coding.tasks.worker",
    "interfaces.demo",
    "interfaces.mcp",
    "interfaces.web",
    "service.daemon",
    "simulation",
    "membership",
)
NEVER_IN_IDLE_TICK = (
    "interfaces.views",
    "knowledge.gossip",
    "service.scheduling",
    "membership.stewards",
)
TICK_ONLY = (
    *NEVER_IN_IDLE_TICK,
    "extensions.collective",
    "extensions.search",
    "coding.lessons",
    "coding.tasks.dispatch",
    "coding.tasks.lifecycle",
    "bus.health",
    "service.tick",
    "knowledge",
)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("args", "forbidden"),
    [
        (
            ("inbox", "--as", "librarian", "--json"),
            (*TICK_ONLY, "home.config.settings", "bus.delivery", "trust"),
        ),
        (("send", "--as", "core", "scout", "hello"), TICK_ONLY),
        (("tick", "--as", "core"), NEVER_IN_IDLE_TICK),
    ],
)
def test_frequent_commands_do_not_import_unneeded_packages(
    peer: PeerCli, args: tuple[str, ...], forbidden: tuple[str, ...]
) -> None:
    """These commands run hundreds of times a day, and each module costs about 0.3 ms."""
    peer.tick_all(2)  # Leave nothing new to receive.
    prefixes = tuple(f"peer.{package}." for package in (*NEVER_ON_FAST_PATHS, *forbidden))
    assert not sorted(name for name in list_imports(peer, *args) if name.startswith(prefixes))


# A home without tasks, sessions or votes has no use for these.
ONLY_FOR_WORK = (
    "peer.coding.code.merging",
    "peer.extensions.collective.voting",
    "peer.engines.sandbox",
    "peer.engines.selection",
    "peer.extensions.search.embedding",
    "peer.coding.sessions.connect",
    "peer.coding.tasks.syncing",
    "peer.coding.tasks.dispatch",
    "peer.coding.tasks.lifecycle",
    "peer.coding.tasks.storage.rows",
)


@pytest.mark.integration
def test_commands_that_validate_new_files_load_only_the_validation_engine(tmp_path: Path) -> None:
    """Importing all of pydantic would take as long as the rest of the command."""
    peer = make_network(tmp_path)
    peer.tick_all(2)
    peer("send", "--as", "core", "scout", "hello")
    for args in (
        ("tick", "--as", "scout"),  # It receives the message.
        ("send", "--as", "core", "scout", "again"),  # It finds a new receipt.
        ("status", "--as", "scout"),  # It receives the second message.
    ):
        loaded = list_imports(peer, *args)
        assert loaded & SLOW == {"pydantic_core", "cryptography"}, args
        assert not sorted(name for name in loaded if name.startswith(ONLY_FOR_WORK)), args


@pytest.mark.integration
def test_self_checks_are_imported_by_tick_but_not_send(peer: PeerCli) -> None:
    assert "peer.bus.health.self_checks" not in list_imports(
        peer, "send", "--as", "core", "scout", "hello"
    )
    loaded = list_imports(peer, "tick", "--as", "core")
    assert "peer.bus.health.self_checks" in loaded
    assert "peer.bus.delivery.cross_cluster" not in loaded, "few clusters have links"
    assert "peer.coding.tasks.storage.rows" not in loaded, "this peer has no tasks"


def test_help_lists_common_commands_and_explains_any_command(peer: PeerCli) -> None:
    short_help = peer("--help").stdout
    assert peer.run([]).stderr == peer("help").stdout == short_help
    match = re.search(r"^Commands:\n((?:  .+\n)+)", short_help, re.MULTILINE)
    assert match is not None
    has_tasks = any(manifest.name == "coding" for manifest in list_manifests())
    assert len(match[1].splitlines()) == (14 if has_tasks else 12)
    assert "peer help --all" in short_help
    assert "a peer network of AI agents on a shared folder" in short_help.split("\n\n")[1]
    assert (
        peer("help", "charter", "goal", "add").stdout
        == peer("charter", "goal", "add", "--help").stdout
    )
    peer("help", "sned", code=2)
    peer("help", "send", "more", code=2)


def test_help_all_lists_every_command_and_subcommand(peer: PeerCli) -> None:
    entries = re.findall(r"^  (\w+) (.*(?:\n   .*)*)", peer("help", "--all").stdout, re.MULTILINE)
    listed = {name for name, _ in entries}
    for name, text in entries:
        if verbs := re.search(r"\n +\(([^)]*)\)$", text):
            listed |= {" ".join([name, *verb.split()]) for verb in verbs[1].split(",")}
    # Modules and operations are read too, since the table of commands could omit one of them.
    expected = {module.name for module in pkgutil.iter_modules(commands.__path__)}
    expected |= {operation.words for operation in list_operations()}
    expected |= {
        path.removeprefix("peer ")
        for path, command in ALL_COMMANDS.items()
        if not isinstance(command, click.Group)
    }
    assert {"call", "mcp", "routine add", "charter goal add"} <= expected
    assert not expected - listed


def test_unknown_command_suggests_intended_command(peer: PeerCli) -> None:
    assert "`peer message reply" in peer("reply", "x", code=2).stderr


def test_at_most_30_commands_are_visible() -> None:
    assert sum(map(len, list_help_sections().values())) <= 30


def test_mistyped_command_suggests_similar_names(peer: PeerCli) -> None:
    assert "did you mean 'send'?" in peer("sned", code=2).stderr


def test_no_arguments_print_help_and_usage_errors_exit_2_with_a_hint(peer: PeerCli) -> None:
    result = peer.run([])
    assert (result.exit_code, result.stdout) == (2, "")
    assert "First steps" in result.stderr
    assert "send" in peer("sned", "x", code=2).stderr, "a suggestion"
    assert "peer send --help" in peer("send", "--bogus", code=2).stderr
    assert "--" in peer("send", "--as", "core", "librarian", "-5degrees", code=2).stderr
    assert "peer message erase --help" in peer("message", "erase", code=2).stderr
    peer("tick", "more", code=2)
    assert peer("--version").stdout.startswith("soma-network ")
    assert "Usage: peer send" in peer("send", "-h").stdout


def capture_terminal_output(peer: PeerCli, *args: str, env: dict[str, str]) -> str:
    leader, follower = pty.openpty()
    process = ChildProcess(
        peer.build_argv(*args),
        stdin=subprocess.DEVNULL,
        stdout=follower,
        stderr=follower,
        env={**peer.environment, "TERM": "xterm", **env},
    )
    os.close(follower)
    captured = b""
    try:
        while data := os.read(leader, 65536):
            captured += data
    except OSError:  # EIO means that the other end is closed.
        pass
    os.close(leader)
    assert process.wait(20) == 0
    return captured.decode()


@pytest.mark.integration
def test_colour_is_used_only_on_terminal_without_no_color(peer: PeerCli) -> None:
    args = ("member", "list", "--as", "core")
    assert "\x1b[" in capture_terminal_output(peer, *args, env={})
    assert "\x1b[" not in capture_terminal_output(peer, *args, env={"NO_COLOR": "1"})
    assert "\x1b[" not in capture_terminal_output(peer, *args, env={"TERM": "dumb"})
    assert "\x1b[" not in capture_terminal_output(peer, *args, "--json", env={})
    assert "\x1b[" not in peer(*args).stdout


@pytest.mark.integration
def test_command_succeeds_with_ascii_only_stdout(peer: PeerCli) -> None:
    result = peer.run(["member", "list", "--as", "core"], env={"PYTHONIOENCODING": "ascii"})
    assert (result.exit_code, result.stderr) == (0, "")
    assert "librarian" in result.stdout


@pytest.mark.integration
def test_command_succeeds_with_closed_stdout(peer: PeerCli) -> None:
    args = [
        "sh",
        "-c",
        'exec "$@" >&-',
        "sh",
        *map(os.fsdecode, peer.build_argv("member", "list", "--as=core")),
    ]
    process = subprocess.run(args, env=peer.environment, capture_output=True, text=True)
    assert (process.returncode, process.stderr) == (0, "")


def test_main_returns_exit_code_when_called_in_process(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:

    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("soma-network")
    assert main(["inbox", "--home", str(tmp_path)]) == 3
    assert capsys.readouterr().err.startswith("peer: no peer")
