"""Quoted command lines survive the real shells and `split_command`."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from peer.platform import shell
from peer.platform.process_trees import format_windows_command, start_process_tree
from peer.platform.programs import find_program
from peer.platform.shell import (
    build_shell_command,
    join_command,
    join_posix,
    join_powershell,
    quote_argument,
    split_command,
)

ARGUMENTS = [
    "",
    "two words",
    "it's",
    '"',
    "$HOME",
    "a\\b",
    "\\\\nas\\c",
    "`id`",
    "*",
    "line\nbreak",
]
PRINT_ARGUMENTS = [sys.executable, "-c", "import json, sys; print(json.dumps(sys.argv[1:]))"]
FOR_BOTH_WINDOWS_SHELLS = {
    "X:\\soma_network": "X:\\soma_network",
    "\\\\nas\\team": "\\\\nas\\team",
    "kay@lab": "kay@lab",
    "--home": "--home",
    "C:\\My Files (old)": '"C:\\My Files (old)"',
    "R&D|a>b^c": '"R&D|a>b^c"',
    "it's": '"it\'s"',
    "a,b;c": '"a,b;c"',
    "@all": '"@all"',
    "-a.b": '"-a.b"',
    "#1": '"#1"',
}
FOR_POWERSHELL = {
    "\\\\nas\\c$\\it's": "'\\\\nas\\c$\\it''s'",
    "$(exit 1)’; exit 1": "'$(exit 1)’’; exit 1'",
    "”; exit 1": "'”; exit 1'",
    "`n": "'`n'",
    "%PATH%": "'%PATH%'",
}
WINDOWS_SPELLINGS = FOR_BOTH_WINDOWS_SHELLS | FOR_POWERSHELL


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "HAS_WINDOWS_SHELLS", True)


@pytest.fixture
def cmd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "find_posix_shell", lambda: None)


def read_printed_arguments(command: list[str]) -> object:
    process = start_process_tree(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    return json.loads(process.communicate()[0])


def test_joined_command_splits_into_the_original_arguments() -> None:
    assert split_command(join_posix(ARGUMENTS)) == ARGUMENTS


@pytest.mark.integration
@pytest.mark.parametrize("is_windows", sorted({shell.HAS_WINDOWS_SHELLS, True}))
def test_shell_receives_joined_arguments_unchanged(
    monkeypatch: pytest.MonkeyPatch, is_windows: bool
) -> None:
    monkeypatch.setattr(shell, "HAS_WINDOWS_SHELLS", is_windows)
    command = build_shell_command(join_posix([*PRINT_ARGUMENTS, *ARGUMENTS]))
    assert read_printed_arguments(command) == ARGUMENTS
    assert not is_windows or "\\\\" not in command[-1], "the shell of Git for Windows halves these"


def test_splitting_a_command_with_an_unclosed_quote_raises_value_error() -> None:
    with pytest.raises(ValueError):
        split_command("echo 'unclosed")


@pytest.mark.usefixtures("windows")
def test_splitting_on_windows_keeps_backslashes() -> None:
    line = r"""C:\Python\python.exe "\\nas\my files\" 'a b' #1"""
    assert split_command(line) == ["C:\\Python\\python.exe", "\\\\nas\\my files\\", "a b", "#1"]


@pytest.mark.usefixtures("windows")
def test_windows_hints_use_the_spelling_that_most_shells_accept() -> None:
    assert {word: quote_argument(word) for word in WINDOWS_SPELLINGS} == WINDOWS_SPELLINGS
    assert join_command(["peer", "a b"]) == 'peer "a b"'
    assert join_command(["C:\\a b\\peer.exe", "tick"]) == '& "C:\\a b\\peer.exe" tick'


@pytest.mark.integration
@pytest.mark.usefixtures("windows")
def test_powershell_receives_joined_arguments_unchanged() -> None:
    powershell = find_program("pwsh") or pytest.skip("needs PowerShell 7")
    arguments = [*WINDOWS_SPELLINGS, *ARGUMENTS, "007", "1e3", "1kb", "--"]
    for join in (join_command, join_powershell):
        command = [powershell, "-NoProfile", "-Command", join([*PRINT_ARGUMENTS, *arguments])]
        assert read_printed_arguments(command) == arguments


@pytest.mark.integration
@pytest.mark.windows
@pytest.mark.usefixtures("cmd")
def test_cmd_receives_quoted_arguments_unchanged() -> None:
    line = " ".join(map(quote_argument, [*PRINT_ARGUMENTS, *FOR_BOTH_WINDOWS_SHELLS]))
    assert read_printed_arguments(build_shell_command(line)) == list(FOR_BOTH_WINDOWS_SHELLS)


@pytest.mark.usefixtures("cmd")
def test_script_for_cmd_keeps_its_quotes_and_all_of_its_lines() -> None:
    line = format_windows_command(build_shell_command('"a b" c\r\n\nd'))
    assert line.endswith('cmd.exe /d /v:off /s /c ""a b" c&& d"')


@pytest.mark.usefixtures("windows")
def test_script_that_gits_shell_would_truncate_is_refused() -> None:
    with pytest.raises(OSError):
        build_shell_command(f"true {'x' * 8_192}; false")


@pytest.mark.parametrize("directory", ["cmd", "bin", "mingw64/bin"])
@pytest.mark.usefixtures("windows")
def test_gits_shell_is_found_although_only_git_is_on_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str
) -> None:
    for path in (tmp_path / directory / "git.exe", tmp_path / "bin/sh.exe"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o755)
    monkeypatch.setattr("peer.platform.programs._IS_WINDOWS", True)
    monkeypatch.setenv("PATH", str(tmp_path / directory))
    assert build_shell_command("true")[0] == str(tmp_path / "bin/sh.exe")
