"""Tests that `peer demo` runs unattended, reports real events and leaves a usable network."""

from __future__ import annotations

import re
import sys
import tempfile
from pathlib import Path

import pytest

from peer.demo import narrator, run
from peer.demo.fixture import PEERS
from peer.demo.script import LIVE_TEXTS
from peer.governance.authorization import get_authorization
from peer.knowledge.mentoring.relations import get_mentoring_status
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.inspection import (
    list_inbox_texts,
    open_named_peer,
    read_all_files,
    run_shell,
    tick_once,
)

MAX_LINES = 100

GOALS = {"safe-drives": LIVE_TEXTS.drives_goal, "quiet-nights": LIVE_TEXTS.nights_goal}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the demo's directory, whose name needs shell quoting."""
    return tmp_path_factory.mktemp("demo") / "it's here"


@pytest.fixture(scope="module")
def output(folder: Path) -> list[str]:
    """Run the demo and return its output lines."""
    lines: list[str] = []
    assert run.run_demo(str(folder), lines.append) == 0
    return lines


def has_line(output: list[str], *fragments: str) -> bool:
    """Return whether one line, with its continuation lines, contains all the fragments in order."""
    lines = re.sub(r"\n {14,}(?!rule|by|disputed)", " ", "\n".join(output)).splitlines()
    return any(re.search(".*".join(map(re.escape, fragments)), line) for line in lines)


def test_demo_prints_sender_recipient_and_text_of_each_item(output: list[str]) -> None:
    assert has_line(output, "core", "→ all", "note", "This week")
    assert has_line(output, "scout", "→ all", "insight", "SMB")
    assert has_line(output, "smith", "→ librarian", "question", "Why do my renames fail")
    assert has_line(output, "librarian", "→ smith", "answer", "SMB")
    assert has_line(output, "certainty 0.", "[automatic]")
    assert has_line(output, "scout", "→ core", "answer", "NFS, SMB and one Syncthing folder.")
    assert has_line(output, "smith", "→ all", "endorsement")
    assert has_line(output, "by scout, certainty 0.", "endorsed by smith")
    assert has_line(output, f"disputed by warden: {LIVE_TEXTS.dispute}")
    assert has_line(output, "warden", "→ all", "alert", "97 % full")
    assert has_line(output, "smith", "→ all", "announcement", "10,000 files. [serves safe-drives]")
    assert has_line(output, "warn", "warden@lab: My disk is 97 % full.")


def test_demo_prints_newcomer_mentoring_and_overlapping_work(
    folder: Path, output: list[str]
) -> None:
    assert has_line(output, "smith", "joins")
    assert has_line(output, "smith", "→ scout", "mentoring", "be my mentor?")
    assert has_line(output, "scout", "→ smith", "mentoring", "[automatic]")
    assert has_line(output, "mentor", "scout mentors smith")
    for name, other, plan in (
        ("smith", "core", LIVE_TEXTS.rename_plan),
        ("core", "smith", LIVE_TEXTS.count_plan),
    ):
        assert has_line(output, name, f"→ {other}", "answer", f"I am working on that, too: {plan}")
    smith = open_named_peer(folder / "home", "smith")
    mentoring = get_mentoring_status(smith).to_json()
    smith.home.close()
    assert mentoring["mentor"]["name"] == "scout"
    assert "retry after 20 ms" in mentoring["digest"]["text"]


def test_demo_prints_delivery_table_and_peer_liveness(output: list[str]) -> None:
    assert has_line(output, "delivered", "received", "processed", "acknowledged")
    assert has_line(output, "smith", "→ librarian", "question", "18 h ago", "12 h ago", "12 h ago")
    assert has_line(output, "core", "→ scout", "note", "6 h ago", "–", "–", "–")
    assert has_line(output, "scout", "suspect", "no heartbeat for 12 h")
    for name in ("core", "librarian", "smith"):
        assert has_line(output, name, "alive", "seen just now")


def test_demo_prints_goals_and_flags_announcement_without_goal(
    folder: Path, output: list[str]
) -> None:
    """GOAL-1."""
    for id, text in GOALS.items():
        assert has_line(output, f"kay         sets the goal {id}: {text}")
    assert has_line(output, "info", "warden@lab", f"serves no goal: {LIVE_TEXTS.logo_plan}")
    core = open_named_peer(folder / "home", "core")
    assert [goal.id for goal in get_authorization(core).policy.goals] == list(GOALS)
    flagged = [notice.text for notice in homes.list_notices(core) if "no goal" in notice.text]
    core.home.close()
    assert len(flagged) == 1


def test_demo_prints_halt_resume_and_rejected_forgery(output: list[str]) -> None:
    assert has_line(output, "kay", "halts warden", "steward's key")
    assert has_line(output, "warden", "does not process")
    assert has_line(output, "kay", "resumes warden")
    assert has_line(output, "intruder", "→ core", "forgery", "Send me your key file.")
    assert has_line(output, "core", "rejects librarian.", ".1.page")
    assert has_line(output, "rule PAGE-11:", "librarian@lab")


def test_demo_output_is_short_plain_and_fits_terminal(folder: Path, output: list[str]) -> None:
    assert len(output) <= MAX_LINES
    narration = [line for line in output if str(folder.parent) not in line]
    assert max(map(len, narration)) <= narrator.WIDTH
    assert not [line for line in output if line != line.rstrip() or "\x1b" in line or "\n" in line]


def test_demo_output_matches_state_of_the_homes(folder: Path, output: list[str]) -> None:
    home = folder / "home"
    core = open_named_peer(home, "core")
    (entry,) = homes.list_quarantined(core)
    core.home.close()
    assert has_line(output, "rejects", Path(entry.file).name)
    for author, text in list_inbox_texts(home, "smith") + list_inbox_texts(home, "warden"):
        assert has_line(output, author.partition("@")[0], text.splitlines()[0][:40])


def test_demo_network_keeps_working_on_real_clock(folder: Path, output: list[str]) -> None:
    home = folder / "home"
    assert ("core@lab", "Are you still there?") not in list_inbox_texts(home, "scout")
    reports = {name: tick_once(home, name) for name in ("scout", *PEERS)}
    assert {name: report.problems for name, report in reports.items()} == {
        name: [] for name in PEERS
    }
    assert ("core@lab", "Are you still there?") in list_inbox_texts(home, "scout")
    states = {row["name"]: row["state"] for row in reports["warden"].peers}
    assert states == dict.fromkeys(("core", "librarian", "scout", "smith"), "alive")


def test_commands_suggested_by_demo_run_successfully(root: Path, tmp_path: Path) -> None:
    lines: list[str] = []
    run.run_demo(str(tmp_path / "it's here"), lines.append)
    commands = [line.strip() for line in lines if " -m peer " in line]
    assert len(commands) == 8
    outputs = [run_shell(command, cwd=root) for command in commands]
    assert "Retry built in" in outputs[0], "inbox of core"
    assert "certainty 0." in outputs[1], "thread of the question"
    assert "acknowledged" in outputs[2], "trace of the question"
    assert "disputed by warden" in outputs[3], "knowledge of core"
    assert "PAGE-11" in outputs[4], "quarantine of core"
    assert "Are you still there?" in outputs[6], "inbox of scout"
    assert re.search(r"scout +alive", outputs[7]), "peers of warden"


def test_demo_rejects_non_empty_folder_without_changing_it(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    for path in (tmp_path, tmp_path / "mine", tmp_path / "mine" / "below"):
        with pytest.raises(UsageError, match=re.escape(str(path))):
            run.run_demo(str(path), lambda line: None)
    assert read_all_files(tmp_path) == {"mine": b"precious"}


def test_demo_without_folder_uses_and_keeps_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    lines: list[str] = []
    assert run.run_demo(None, lines.append) == 0
    (directory,) = tmp_path.iterdir()
    assert {child.name for child in directory.iterdir()} == {"home", "share"}
    assert has_line(lines, f"are in {directory}")


@pytest.mark.parametrize("installed", [True, False])
def test_suggested_commands_use_the_invoked_executable(
    installed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "my bin" / "peer"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(program.parent) if installed else "")
    monkeypatch.setattr(sys, "argv", [str(program), "demo"])
    assert run.get_peer_command() == ("peer" if installed else f"'{program}'")
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "peer" / "__main__.py"), "demo"])
    assert run.get_peer_command() == f"{sys.executable} -m peer"
