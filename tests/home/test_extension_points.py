"""Manifests, and the loading of extensions that are distributed separately."""

from __future__ import annotations

import shutil
from pathlib import Path

import click
import pytest

from peer.home.extension_points import list_manifests
from peer.home.manifest import Manifest
from peer.interfaces.cli.groups import EXTENSION_COMMANDS
from tests.support.peer_cli import PeerCli, make_network

MANIFEST = """
from peer.home.manifest import Manifest

class Extension(Manifest):
    requires = {requires!r}
    tables = "schema.sql"
    commands = {{"status tables": "command:list_tables"}}
"""
COMMAND = """
from peer.interfaces.cli.commands.status import group

@group.command("tables", examples=["peer status tables"])
def list_tables(invocation):
    print(*(row[1] for row in invocation.open_peer().home.db.read("PRAGMA table_list")))
"""


def install_extension(
    cli: PeerCli, *tables: str, requires: tuple[str, ...] = (), name: str = "sample"
) -> None:
    directory = cli.base / "site" / "peer_extensions" / name
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "__init__.py").write_text(MANIFEST.format(requires=requires))
    (directory / "command.py").write_text(COMMAND)
    script = "".join(f"CREATE TABLE IF NOT EXISTS {table} (value);\n" for table in tables)
    (directory / "schema.sql").write_text(script)
    cli.env["PYTHONPATH"] = str(cli.base / "site")


def test_manifests_have_known_attributes_and_follow_their_requirements() -> None:
    earlier = set[str]()
    for manifest in list_manifests():
        assert set(dir(type(manifest))) <= set(dir(Manifest)), "misspelt"
        assert earlier >= set(manifest.requires)
        earlier.add(manifest.name)


def test_every_command_of_a_manifest_has_the_name_under_which_it_is_listed() -> None:
    for words in EXTENSION_COMMANDS.list_names():
        command = EXTENSION_COMMANDS.load(words)
        assert isinstance(command, click.Command)
        assert " " not in words or command.name == words.split()[-1]


@pytest.mark.integration
def test_separate_extension_adds_a_command_and_tables_to_an_existing_home(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli("status", "tables", "--as", "core", code=2)
    install_extension(cli, "first")
    assert "first" in cli("status", "tables", "--as", "core").stdout.split()
    install_extension(cli, "first", "second")
    assert {"first", "second"} <= set(cli("status", "tables", "--as", "core").stdout.split())


@pytest.mark.integration
def test_extension_without_its_requirement_is_refused(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    install_extension(cli, requires=("absent",))
    assert "absent" in cli("inbox", "--as", "core", code=1).stderr


@pytest.mark.integration
@pytest.mark.skipif(not list_manifests(), reason="no extension is installed")
def test_extension_cannot_displace_another_of_the_same_name(tmp_path: Path) -> None:
    """The other's hooks, such as those that erase text or hide secrets, would no longer run."""
    cli = make_network(tmp_path)
    install_extension(cli, name=list_manifests()[0].name)
    assert "same name" in cli("inbox", "--as", "core", code=1).stderr


def replace_file(cli: PeerCli, name: str, text: str) -> Path:
    """Overwrite a file of the sample extension, and return the extension's directory."""
    directory = cli.base / "site/peer_extensions/sample"
    (directory / name).write_text(text)
    shutil.rmtree(directory / "__pycache__", ignore_errors=True)
    return directory


@pytest.mark.integration
def test_invalid_extension_is_reported_with_its_directory(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    manifest = MANIFEST.format(requires=())
    for name, text, command in (
        ("__init__.py", "class (", "inbox"),
        ("__init__.py", manifest.replace("tables =", "table ="), "inbox"),
        ("__init__.py", manifest.replace("status tables", "inbox"), "inbox"),
        ("__init__.py", manifest.replace("schema.sql", "absent.sql"), "inbox"),
        ("schema.sql", "CREAT TABLE first (value);\n", "inbox"),
        ("command.py", "import absent", "status tables"),
    ):
        install_extension(cli)
        directory = replace_file(cli, name, text)
        error = cli(*command.split(), "--as", "core", code=1).stderr
        assert str(directory) in error
        assert "Traceback" not in error


@pytest.mark.integration
def test_failing_job_of_a_separate_extension_is_a_problem_that_stops_no_mail(
    tmp_path: Path,
) -> None:
    cli = make_network(tmp_path)
    install_extension(cli)
    manifest = MANIFEST.format(requires=()) + '    jobs = {"sending": "jobs:JOBS"}\n'
    jobs = 'from peer.service.tick.jobs import Job\nJOBS = [Job("divide", lambda tick: 1 / 0)]\n'
    replace_file(cli, "__init__.py", manifest)
    replace_file(cli, "jobs.py", jobs)
    [message] = cli("send", "core", "hello", "--as", "scout", "--json").json["ids"]
    assert cli("tick", "--as", "core", "--json").json["problems"]
    assert "sample" in cli("status", "attention", "--as", "core", "--json").stdout
    cli("tick", "--as", "scout")
    events = cli("message", "trace", message, "--as", "scout", "--json").json["events"]
    assert "acknowledged" in [event["what"] for event in events]

    replace_file(cli, "jobs.py", jobs.replace("1 / 0", "1"))
    assert not cli("tick", "--as", "core", "--json").json["problems"]
    assert "sample" not in cli("status", "attention", "--as", "core", "--json").stdout
