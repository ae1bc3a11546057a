"""The file and shell tools of the built-in agent, in a real process without a sandbox."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.engines.api.engine import install_tools
from peer.engines.api.tools import WORKSPACE_TOOLS, ToolProcess, ToolStartError
from peer.home.version import python_command
from peer.platform.processes import is_process_running
from peer.platform.workspace_tools import MAX_OUTPUT_CHARS
from tests.support.polling import wait_until

pytestmark = pytest.mark.integration

NAMES = [tool.name for tool in WORKSPACE_TOOLS]


@pytest.fixture
def work(tmp_path: Path) -> Path:
    for name in ("work", "inputs"):
        (tmp_path / name).mkdir()
    return tmp_path / "work"


@pytest.fixture(params=["plain", "guarded"])
def tools(request: pytest.FixtureRequest, work: Path) -> Iterator[ToolProcess]:
    install_tools(work.parent / "tools")
    command = [sys.executable, "-I", "-S", str(work.parent / "tools"), "sh"]
    if request.param == "guarded":
        program = python_command("peer.engines.api.guarded_tools")
        command = [*program, str(work), str(work.parent / "inputs")]
    with closing(ToolProcess(command, str(work), os.environ, NAMES)) as process:
        yield process


with_shell = pytest.mark.parametrize("tools", ["plain"], indirect=True)


def test_files_are_written_listed_searched_and_read_in_pages(tools: ToolProcess) -> None:
    lines = [f"line «{number}»\n" for number in range(1, 5_001)]
    assert not tools.call_tool(
        "write_file", {"path": "a/b.txt", "content": "".join(lines)}
    ).is_error
    assert tools.call_tool("search_files", {"glob": "**/*.txt"}).text == "a/b.txt\n"
    assert tools.call_tool("search_files", {"pattern": "«77»"}).text == f"a/b.txt:77:{lines[76]}"
    page = tools.call_tool("read_file", {"path": "a/b.txt", "offset": 4_999}).text
    assert page == "".join(lines[-2:])
    for name in ("read_file", "search_files"):
        output = tools.call_tool(name, {"path": "a/b.txt", "pattern": ".", "limit": 9_999}).text
        assert MAX_OUTPUT_CHARS / 2 < len(output) < MAX_OUTPUT_CHARS + 100


def test_edit_needs_a_unique_match_and_keeps_other_bytes_and_the_mode(
    tools: ToolProcess, work: Path
) -> None:
    (work / "run").write_bytes(b"a\r\na\r\nb \xff\r\n")
    (work / "run").chmod(0o700)
    for old_text, is_error in (("a", True), ("", True), ("z", True), ("a\nb", False)):
        arguments = {"path": "run", "old_text": old_text, "new_text": "c\nd"}
        assert tools.call_tool("edit_file", arguments).is_error == is_error
    assert (work / "run").read_bytes() == b"a\r\nc\r\nd \xff\r\n"
    assert os.access(work / "run", os.X_OK)


def test_write_replaces_only_the_version_that_the_model_has_read(
    tools: ToolProcess, work: Path
) -> None:
    """CONFINE-8."""

    def succeeds(name: str, **arguments: object) -> bool:
        return not tools.call_tool(name, {"path": "list", **arguments}).is_error

    (work / "list").write_text("Kim\nMay\n")
    assert not succeeds("write_file", content="Pat\n")
    assert succeeds("read_file")
    (work / "list").write_text("Lee\nMay\n")
    assert succeeds("read_file", offset=2)
    assert succeeds("edit_file", old_text="May", new_text="June")
    assert not succeeds("write_file", content="Pat\n")
    assert (work / "list").read_text() == "Lee\nJune\n"
    assert succeeds("read_file", path="./list")
    assert succeeds("edit_file", old_text="June", new_text="July")
    assert succeeds("write_file", content="Pat\n")
    assert succeeds("write_file", content="Ann\n")
    assert (work / "list").read_text() == "Ann\n"


def test_invalid_request_is_an_error_for_the_model(tools: ToolProcess, work: Path) -> None:
    os.mkfifo(work / "pipe")
    for arguments in ({}, {"path": 1}, {"path": "pipe"}, {"path": "gone"}, {"path": "\0"}):
        assert tools.call_tool("read_file", arguments).is_error
    assert tools.call_tool("search_files", {"pattern": "("}).is_error


@pytest.mark.parametrize("tools", ["guarded"], indirect=True)
def test_tools_without_a_sandbox_stay_in_the_tasks_directories(
    tools: ToolProcess, work: Path
) -> None:
    """ENGINE-5."""
    secret = work.parent / "secret"
    secret.write_text("copper")
    note = work.parent / "inputs" / "note"
    note.write_text("invoice")
    (work / "link").symlink_to(secret)
    (work / "parent").symlink_to(work.parent)
    assert tools.call_tool("read_file", {"path": str(note)}).text == "invoice"
    for path in (str(secret), "../secret", "link", "parent/secret", f"{note.parent}/../secret"):
        assert tools.call_tool("read_file", {"path": path}).is_error
        assert tools.call_tool("search_files", {"path": path}).is_error
        tools.call_tool("write_file", {"path": path, "content": "tin"})
    (work / "other-link").symlink_to(secret)
    assert "copper" not in tools.call_tool("search_files", {"pattern": "."}).text
    for path in (str(note), ".git", "a/.GIT/config", f"{work}/.git./config"):
        assert tools.call_tool("write_file", {"path": path, "content": "tin"}).is_error
    assert secret.read_text() == "copper"


@with_shell
def test_command_output_keeps_both_ends_and_the_exit_status(tools: ToolProcess) -> None:
    output = tools.call_tool("shell", {"command": "cat; seq 200000; echo oops >&2; exit 37"}).text
    assert output.startswith("1\n2\n")
    assert "200000\noops" in output
    assert "37" in output.splitlines()[-1]
    assert len(output) < MAX_OUTPUT_CHARS + 100


@with_shell
@pytest.mark.parametrize("ending", ["", "wait"])
def test_background_process_ends_with_its_command_or_the_timeout(
    tools: ToolProcess, ending: str
) -> None:
    arguments = {"command": f"sleep 600 & echo $!; {ending}", "timeout_s": 3}
    pid = int(tools.call_tool("shell", arguments).text.split()[0])
    wait_until(lambda: not is_process_running(pid))


@with_shell
def test_tools_start_again_after_a_command_has_killed_them(tools: ToolProcess) -> None:
    assert tools.call_tool("shell", {"command": "kill -9 $PPID"}).is_error
    assert tools.call_tool("shell", {"command": "echo back"}).text.startswith("back")


def test_failure_to_start_is_raised_with_the_programs_output(work: Path) -> None:
    tools = ToolProcess(["sh", "-c", "echo Q7 >&2"], str(work), os.environ, NAMES)
    with pytest.raises(ToolStartError, match="Q7"):
        tools.call_tool("search_files", {})


SAVED_TABLES = pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("Name;Amount\r\nMüller;40 €\r\nHall;40 £\r\n", "cp1252"),
        ("Name;Amount\r\n山田太郎;40 円\r\n", "cp932"),
        ("\ufeffName;Amount\r\nGómez;40 €\r\n", "utf-16-le"),
        ("\ufeffName;Amount\r\nGómez;40 €\r\n", "utf-8"),
    ],
)


@SAVED_TABLES
def test_table_is_read_searched_and_changed_in_its_own_encoding(
    tools: ToolProcess, work: Path, text: str, encoding: str
) -> None:
    path = work / "a.csv"
    path.write_bytes(text.encode(encoding))
    shown = text.removeprefix("\ufeff")
    read = tools.call_tool("read_file", {"path": "a.csv"}).text
    found = tools.call_tool("search_files", {"pattern": ";40"}).text
    assert read.startswith(shown.rstrip())
    assert found.startswith(f"a.csv:2:{shown.splitlines()[1]}\n")
    assert ("guessed" in read) == ("guessed" in found) == encoding.startswith("cp")

    tools.call_tool("edit_file", {"path": "a.csv", "old_text": "Amount\n", "new_text": "Sum\n"})
    assert path.read_bytes() == text.replace("Amount", "Sum").encode(encoding)
    tools.call_tool("write_file", {"path": "a.csv", "content": shown})
    assert path.read_bytes() == text.encode(encoding)


def test_character_outside_the_encoding_never_converts_a_file_silently(
    tools: ToolProcess, work: Path
) -> None:
    path = work / "a.csv"
    path.write_bytes(original := "Müller;40 €\n".encode("cp1252"))
    tools.call_tool("read_file", {"path": "a.csv"})
    edit = tools.call_tool("edit_file", {"path": "a.csv", "old_text": "€", "new_text": "円"})
    assert edit.is_error
    assert "is in cp1252, which lacks '円'" in edit.text
    assert path.read_bytes() == original
    assert "in UTF-8" in tools.call_tool("write_file", {"path": "a.csv", "content": "円"}).text
    assert path.read_bytes() == "円".encode()


@with_shell
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
@pytest.mark.parametrize("count", [1, 9_001])
def test_output_of_a_command_is_decoded_at_both_ends(
    tools: ToolProcess, work: Path, encoding: str, count: int
) -> None:
    (work / "a.txt").write_bytes(f"Müller {'€ ' * count * 2}Größe\n".encode(encoding))
    text = tools.call_tool("shell", {"command": "cat a.txt"}).text
    assert text.startswith("Müller €")
    assert "€ Größe\n" in text
    assert "\ufffd" not in text
