"""On Windows, planted files are not used, and cmd.exe neither adds nor skips commands."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from peer.platform import shell
from peer.platform.system import read_boot_id


@pytest.mark.parametrize(
    ("argument", "expected"),
    [
        ("c$&calc", '"c$([char]36)&calc"'),
        ('a"|calc', '"a$([char]34)|calc"'),
        ("a\ncalc", '"a$([char]10)calc"'),
    ],
)
def test_hint_keeps_cmd_operators_inside_double_quotes(
    monkeypatch: pytest.MonkeyPatch, argument: str, expected: str
) -> None:
    monkeypatch.setattr(shell, "HAS_WINDOWS_SHELLS", True)
    assert shell.quote_argument(argument) == expected


@pytest.mark.parametrize("line", ["@REM tests", ":: tests", "if exist a del a", "cd a & rem b"])
def test_script_whose_later_lines_cmd_would_skip_is_refused(
    monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    monkeypatch.setattr(shell, "find_posix_shell", lambda: None)
    assert shell.build_shell_command(f"formatter\n{line}")[-1].endswith(line)
    with pytest.raises(OSError):
        shell.build_shell_command(f"{line}\nexit 1")


def test_shell_outside_a_git_installation_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for path in (tmp_path / "tools/git.exe", tmp_path / "bin/sh.exe"):
        path.parent.mkdir()
        path.touch(0o755)
    monkeypatch.setattr("peer.platform.programs._IS_WINDOWS", True)
    monkeypatch.setenv("PATH", str(tmp_path / "tools"))
    assert shell.find_git_shell("sh") is None


def test_boot_id_is_not_read_from_proc_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        boot_id = read_boot_id()
    assert boot_id is None
