"""On Windows, npm's shims are bypassed, and no other batch file gets an argument with syntax."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from peer.platform.programs import find_program, resolve_command, restrict_search_path

JSON_ARGUMENT = '{"text": "a & calc %PATH%"}'
NODE_SHIM = 'SET "_prog=node"\ntitle %COMSPEC% & "%_prog%" --no-warnings "%dp0%\\lib\\cli.js" %*\n'


@pytest.fixture(autouse=True)
def _install_programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.platform.programs._IS_WINDOWS", True)
    monkeypatch.setenv("PATH", f'"{tmp_path}"{os.pathsep}{tmp_path / "lib"}')
    monkeypatch.setenv("PATHEXT", ".JS;.EXE;.CMD")
    (tmp_path / "lib").mkdir()
    for name in ("tool", "tool.js", "tool.cmd", "lib/node.exe", "lib/native.exe"):
        (tmp_path / name).touch(0o755)


@pytest.mark.parametrize(
    ("shim", "expected"),
    [
        (NODE_SHIM, ["lib/node.exe", "--no-warnings", "lib/cli.js"]),
        ('SET dp0=%~dp0\n"%dp0%\\lib\\native.exe"   %*\n', ["lib/native.exe"]),
        (') ELSE (\n  node  "%~dp0\\lib\\cli.js" %*\n)\n', ["lib/node.exe", "lib/cli.js"]),
    ],
)
def test_shim_is_replaced_by_its_target(tmp_path: Path, shim: str, expected: list[str]) -> None:
    (tmp_path / "tool.cmd").write_text(shim, newline="\r\n")
    target = [word if word[0] == "-" else str(tmp_path / word) for word in expected]
    assert resolve_command(["tool", JSON_ARGUMENT]) == [*target, JSON_ARGUMENT]


@pytest.mark.parametrize("text", ["echo %*", f"set KEY=1\n{NODE_SHIM}", '"%dp0%\\tool.cmd" %*'])
def test_other_batch_file_gets_only_plain_arguments(tmp_path: Path, text: str) -> None:
    (tmp_path / "tool.cmd").write_text(text)
    assert resolve_command(["tool", "C:\\a b"]) == [str(tmp_path / "tool.cmd"), "C:\\a b"]
    for character in '"%!^&|<>\n':
        with pytest.raises(OSError) as failure:
            resolve_command(["tool", f"a{character}b"])
        assert failure.value.errno == errno.EINVAL


@pytest.mark.integration
@pytest.mark.windows
def test_neither_the_current_directory_nor_the_current_drive_is_searched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert find_program("tool", f".;;{os.path.splitdrive(tmp_path)[1]}") is None


def test_children_are_told_not_to_search_the_current_directory() -> None:
    assert "NoDefaultCurrentDirectoryInExePath".upper() in restrict_search_path({})
