"""Programs are found on absolute PATH entries only, never in the current directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.home.processes import subprocesses
from peer.platform import programs
from peer.platform.programs import (
    absolute_path_entries,
    find_program,
    require_program,
    restrict_search_path,
)
from peer.service.scheduling.host import Host

pytestmark = pytest.mark.posix
RELATIVE_ENTRIES = ["", ".", "planted", "./planted"]


def write_program(path: Path, script: str = "echo installed") -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Plant `tool` in and below the current directory, and return an empty directory for PATH."""
    monkeypatch.chdir(tmp_path)
    for name in ("tool", "tool.bat", "planted/tool"):
        write_program(tmp_path / name, "echo planted")
    (tmp_path / "bin").mkdir()
    return tmp_path / "bin"


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the module, but not pathlib or pytest, believe that it runs on Windows."""
    monkeypatch.setattr(programs, "_IS_WINDOWS", True)
    monkeypatch.setenv("PATHEXT", ".EXE;;.BAT")


def test_program_search_path_entries_are_absolute_unique_and_in_order() -> None:
    assert absolute_path_entries("/b::.:/a:bin:/b:~/bin") == ["/b", "/a"]


@pytest.mark.parametrize("entry", RELATIVE_ENTRIES)
def test_program_lookup_ignores_relative_path_entries(
    installed: Path, monkeypatch: pytest.MonkeyPatch, entry: str
) -> None:
    monkeypatch.setenv("PATH", f"{entry}:{installed}")
    assert find_program("tool") is None
    with pytest.raises(FileNotFoundError):
        require_program("tool")
    program = write_program(installed / "tool")
    assert require_program("tool") == program


def test_program_lookup_accepts_an_absolute_path_but_no_relative_path(installed: Path) -> None:
    program = write_program(installed / "tool")
    assert find_program(program, "") == program
    assert find_program("./tool", str(installed)) is None
    assert find_program("bin/tool", str(installed.parent)) is None


def test_program_lookup_skips_directories_and_files_that_are_not_executable(
    installed: Path,
) -> None:
    (installed / "directory").mkdir()
    (installed / "text").touch(mode=0o644)
    assert find_program("directory", str(installed)) is None
    assert find_program("text", str(installed)) is None


@pytest.mark.usefixtures("windows")
def test_program_lookup_on_windows_tries_suffixes_in_order_within_each_directory(
    installed: Path,
) -> None:
    search_path = f".:{installed}:{installed.parent / 'later'}"
    write_program(installed / "tool")
    assert find_program("tool", search_path) is None
    write_program(installed.parent / "later" / "tool.exe")
    batch_file = write_program(installed / "tool.bat")
    assert find_program("tool", search_path) == batch_file
    executable = write_program(installed / "tool.exe")
    assert find_program("tool", search_path) == executable


@pytest.mark.usefixtures("windows")
def test_program_lookup_on_windows_adds_a_suffix_only_if_the_name_has_no_executable_one(
    installed: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    batch_file = write_program(installed / "tool.BAT")
    versioned = write_program(installed / "python3.11.exe")
    assert find_program("tool.BAT", str(installed)) == batch_file
    assert find_program("python3.11", str(installed)) == versioned
    shim = write_program(installed / "npm.cmd")
    assert find_program("npm", str(installed)) is None
    monkeypatch.delenv("PATHEXT")
    assert find_program("npm", str(installed)) == shim


def test_removing_relative_entries_from_path_variable_never_leaves_it_empty() -> None:
    assert restrict_search_path({"PATH": ".:/a:", "HOME": "."}) == {"PATH": "/a", "HOME": "."}
    assert restrict_search_path({}) == {}
    assert all(map(os.path.isabs, restrict_search_path({"PATH": "."})["PATH"].split(":")))


@pytest.mark.integration
@pytest.mark.parametrize("entry", RELATIVE_ENTRIES)
@pytest.mark.parametrize("name", ["tool", "wrapper"])
def test_scheduler_tools_and_checks_never_run_a_program_planted_in_the_working_directory(
    installed: Path, entry: str, name: str
) -> None:
    environment = {"PATH": f"{entry}:{installed}", "HOME": str(installed)}
    assert not Host(environment).has_tool("tool")
    write_program(installed / "tool")
    write_program(installed / "wrapper", "tool")
    assert Host(environment).run_tool([name]).stdout == "installed\n"
    check = subprocesses.run_command([name], 60, None, environment)
    assert check == subprocesses.CommandResult("installed\n")


@pytest.mark.integration
def test_check_command_that_the_user_configured_with_a_relative_path_is_run(
    installed: Path,
) -> None:
    write_program(installed / "tool")
    check = subprocesses.run_command(["./tool"], 60, str(installed), {})
    assert check == subprocesses.CommandResult("installed\n")
