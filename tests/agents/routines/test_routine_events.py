"""Conditions and watched folders, whose checks run in this process."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.briefing.builder import build_briefing
from peer.agents.definition.config import Routine
from peer.agents.routines import checks, conditions, files, folders
from peer.agents.routines.runs import MAX_TEXT_BYTES, run_by_hand
from peer.agents.routines.status import list_routines, summarize_problems
from peer.agents.runner.launcher import is_idle
from peer.agents.runner.lifecycle import begin_turn
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.home import marks
from tests.support.turns import OWNER, Team

pytestmark = [pytest.mark.posix, pytest.mark.integration]

MINUTE_MS = 60_000


def read_files(turn: Turn) -> str:
    paths = [Path(path) for message in turn.messages for path in message.attachments]
    return " ".join(f"{path.name}={path.read_text()}" for path in paths)


@pytest.fixture
def team(make_team) -> Team:
    team: Team = make_team(books=read_files)
    marks.set_mark(team.network.folder(OWNER), marks.SCHEDULED)
    return team


def poll(team: Team, times: int = 1) -> None:
    for _ in range(times):
        team.run(1, MINUTE_MS)
        for routine in checks.list_due_checks(team["books"]):
            conditions.poll_condition(team["books"], routine)
        team.run(1, 0)


def set_condition(team: Team, script: str) -> None:
    routine = Routine(name="orders", text="Check.", every="1m", when=script)
    team.configure("books", every="never", routines=(routine,))


def watch(team: Team, folder: Path) -> None:
    routine = Routine(name="scans", text="Book.", watch=str(folder))
    team.configure("books", every="never", routines=(routine,))


def check_folder(team: Team, meanwhile: Callable[[], object] = lambda: None) -> None:
    for routine in checks.list_due_checks(team["books"]):
        files.collect_files(team["books"], routine.name, lambda _: meanwhile())
    team.run(2)


def list_reports(team: Team) -> list[str]:
    return [turn.summary for turn in team.list_turns("books")]


def test_only_output_starts_a_turn_and_a_paused_agent_polls_nothing(team, tmp_path: Path) -> None:
    """ROUTINE-4."""
    set_condition(team, f"pwd >>{tmp_path}/polls; cat {tmp_path}/event 2>/dev/null; echo")
    poll(team, 2)
    assert team.list_turns("books") == []
    (tmp_path / "event").write_text("order 77")
    pause_agent(team["books"])
    poll(team, 2)
    assert (tmp_path / "polls").read_text().split() == [os.path.realpath(Path.home())] * 2
    resume_agent(team["books"])
    poll(team)
    assert team.list_texts("books") == [["order 77\n"]]
    assert "\n| order 77" in team.prompts["books"][0]


def test_condition_keeps_running_while_its_events_wait(team) -> None:
    """ROUTINE-3."""
    team.functions["books"] = lambda turn: turn.ask(OWNER, "Refund it?")
    set_condition(team, "echo order 77")
    poll(team, 3)
    assert team.list_texts("books") == [["order 77\n"]] * 3
    assert summarize_problems(team["books"]) == ""


def test_output_survives_a_kill_of_its_check(team, tmp_path: Path, monkeypatch) -> None:
    """ROUTINE-4."""
    (tmp_path / "event").write_text("order 77")
    set_condition(team, f"cd {tmp_path}; cat event && rm event; true")
    with monkeypatch.context() as patched:
        patched.delattr(conditions, "add_event")
        with pytest.raises(NameError):
            poll(team)
    poll(team, 2)
    assert team.list_texts("books") == [["order 77"]]


@pytest.mark.parametrize("script", ["echo private >&2; exit 3", "yes", "sleep 600"])
def test_failing_condition_is_reported_once(team, monkeypatch, script: str) -> None:
    """ROUTINE-4, ROUTINE-7."""
    if "sleep" in script:
        monkeypatch.setattr(conditions, "TIMEOUT_MS", -1)
    set_condition(team, script)
    poll(team, 5)
    assert (len(team.read_inbox()), team.list_turns("books")) == (1, [])
    assert list_routines(team["books"])[0].problem
    assert "orders" in summarize_problems(team["books"])
    assert "private" not in summarize_problems(team["books"])
    monkeypatch.undo()
    set_condition(team, "true")
    poll(team)
    assert summarize_problems(team["books"]) == ""


def test_new_and_changed_files_arrive_once_when_they_are_complete(team, tmp_path: Path) -> None:
    """ROUTINE-5."""
    scans = tmp_path / "scans"
    (scans / "done").mkdir(parents=True)
    (scans / "old").write_text("0")
    watch(team, scans)
    for name in ("a", "b", ".hidden", "c.part"):
        (scans / name).write_text("1")
    team.run()
    assert not is_idle(team["books"])
    check_folder(team, lambda: (scans / "b").write_text("12"))
    check_folder(team)
    (scans / "a").rename(scans / "done/a")
    (scans / "old").write_text("34")
    check_folder(team)
    check_folder(team)
    assert list_reports(team) == ["a=1", "b=12", "old=34"]
    assert is_idle(team["books"])


def deliver(path: Path, text: str, modified_s: int = 1_000) -> None:
    path.write_text(text)
    os.utime(path, (modified_s, modified_s))


@pytest.mark.parametrize("is_original", [True, False])
def test_watched_file_is_identified_by_its_content(
    team, tmp_path: Path, monkeypatch, is_original
) -> None:
    """ROUTINE-5."""
    monkeypatch.setattr(folders, "_MAX_IDENTIFIED_BYTES", 0)
    scans = tmp_path / "scans"
    scans.mkdir()
    if not is_original:
        watch(team, scans)
    deliver(scans / "scan", "95")
    watch(team, scans)
    changes: list[Callable[[], object]] = [
        lambda: (scans / "scan").rename(scans / "a"),
        (scans / "a").touch,
        lambda: deliver(scans / "copy", "95"),
        (scans / "empty").touch,
        lambda: deliver(scans / "copy", "59"),
        lambda: [(scans / name).write_text("7") for name in ("empty", "twin")],
    ]
    for change in changes:
        change()
        check_folder(team)
    assert list_reports(team) == ["a=95", "copy=59", "empty=7"][is_original:]
    assert is_idle(team["books"])


def test_original_file_that_is_touched_before_the_first_check_is_not_new(
    team, tmp_path: Path
) -> None:
    """ROUTINE-5."""
    scans = tmp_path / "scans"
    scans.mkdir()
    for name in ("touched", "edited"):
        deliver(scans / name, name)
    watch(team, scans)
    deliver(scans / "touched", "touched", 2_000)
    deliver(scans / "edited", "EDITED")
    check_folder(team)
    assert list_reports(team) == ["edited=EDITED"]


def test_file_that_has_left_is_new_only_with_a_new_date(team, tmp_path: Path) -> None:
    """ROUTINE-5: An unmounted drive leaves an empty folder."""
    scans = tmp_path / "scans"
    scans.mkdir()
    watch(team, scans)
    for name, modified_s in (("first", 1_000), ("mounted", 1_000), ("again", 2_000)):
        deliver(scans / name, "1", modified_s)
        check_folder(team)
        (scans / name).unlink()
        check_folder(team)
    assert list_reports(team) == ["first=1", "again=1"]


def test_unchanged_files_are_not_read_again(team, tmp_path: Path, monkeypatch) -> None:
    """ROUTINE-5."""
    (tmp_path / "scans").mkdir()
    deliver(tmp_path / "scans/old", "1")
    watch(team, tmp_path / "scans")
    check_folder(team)
    monkeypatch.delattr(folders, "open_untrusted_file")
    files.collect_files(team["books"], "scans", lambda _: None)
    assert is_idle(team["books"])


def test_file_is_kept_for_its_turn_and_many_are_split(team, tmp_path: Path) -> None:
    """ROUTINE-5."""
    scans = tmp_path / "scans"
    watch(team, scans)
    scans.mkdir()
    for number in range(files.MAX_FILES_PER_EVENT + 1):
        (scans / f"{number:0250}").write_text(str(number))
    files.collect_files(team["books"], "scans", lambda _: None)
    for path in scans.iterdir():
        path.unlink()
    team.run(3)
    counts = [len(entry.messages[0].attachments) for entry in team.briefings["books"]]
    assert counts == [files.MAX_FILES_PER_EVENT, 1]
    assert {turn.outcome for turn in team.list_turns("books")} == {"done"}


def test_links_and_large_files_are_left_out_and_reported(team, tmp_path: Path, monkeypatch) -> None:
    """ROUTINE-5, ROUTINE-7."""
    monkeypatch.setattr(files, "MAX_FILE_BYTES", 10)
    scans, private = tmp_path / "scans", tmp_path / "private"
    scans.mkdir()
    private.mkdir()
    (private / "key").write_text("secret")
    watch(team, scans)
    (scans / "soft").symlink_to(private / "key")
    (scans / "folder").symlink_to(private)
    (scans / "hard").hardlink_to(private / "key")
    (scans / "large").write_text("x" * 11)
    (scans / "sound").write_text("1")
    check_folder(team)
    (scans / "later").write_text("2")
    check_folder(team)
    assert list_reports(team) == ["sound=1", "later=2"]
    assert len(team.read_inbox()) == 3
    assert "4 files" in summarize_problems(team["books"])
    assert "large" not in summarize_problems(team["books"])


def test_conflict_copy_is_left_out_and_reported(team, tmp_path: Path) -> None:
    """ROUTINE-5, WORKSPACE-2."""
    watch(team, tmp_path / "scans")
    (tmp_path / "scans").mkdir()
    (tmp_path / "scans/bill (2).txt").write_text("1")
    (tmp_path / "scans/bill (Ann's conflicted copy 2026-11-21).txt").write_text("2")
    check_folder(team)
    assert list_reports(team) == ["bill (2).txt=1"]
    assert "conflict copy" in str(team.read_inbox())


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_data_of_an_event_arrives_in_any_encoding(make_team, encoding: str) -> None:
    """FILES-6."""
    turns: list[Turn] = []
    team = make_team(books=turns.append)
    team.configure("books", every="never", routines=(Routine(name="orders", text="Book."),))
    run_by_hand(team["books"], "orders", "Müller;40 €".encode(encoding))
    team.run(2)
    [text] = [message.text for message in turns[0].messages]
    assert text.startswith("Müller;40 €")
    assert ("guessed" in text) == (encoding == "cp1252")


def test_link_in_place_of_a_parent_of_the_folder_is_not_followed(team, tmp_path: Path) -> None:
    """ROUTINE-5."""
    mail, private = tmp_path / "books/mail", tmp_path / "private"
    for parent in (mail, private):
        (parent / "inbox").mkdir(parents=True)
    (private / "inbox/key").write_text("secret")
    watch(team, mail / "inbox")
    mail.rename(mail.with_name("old"))
    mail.symlink_to(private)
    check_folder(team)
    assert list_reports(team) == []
    assert summarize_problems(team["books"])


def test_missing_folder_is_reported_and_its_return_repeats_nothing(team, tmp_path: Path) -> None:
    """ROUTINE-7."""
    scans = tmp_path / "scans"
    scans.mkdir()
    (scans / "old").write_text("0")
    watch(team, scans)
    scans.rename(tmp_path / "away")
    check_folder(team)
    assert "scans" in summarize_problems(team["books"])
    (tmp_path / "away").rename(scans)
    check_folder(team)
    assert (summarize_problems(team["books"]), list_reports(team)) == ("", [])


@pytest.mark.parametrize("data", [b"%PDF\xff\0", b"x" * (MAX_TEXT_BYTES + 1)], ids=len)
def test_long_or_binary_data_is_also_a_file(team, tmp_path: Path, data: bytes) -> None:
    set_condition(team, "true")
    run_by_hand(team["books"], "orders", data)
    turn = begin_turn(team["books"])
    assert turn is not None
    [event] = build_briefing(team["books"], turn, str(tmp_path)).messages
    assert [Path(path).read_bytes() for path in event.attachments] == [data]


def test_watched_file_is_copied_among_the_attachments_of_its_turn(team, tmp_path: Path) -> None:
    """A sandboxed engine can read only those."""
    watch(team, tmp_path / "scans")
    (tmp_path / "scans/may").mkdir(parents=True)
    (tmp_path / "scans/may/invoice").write_text("14")
    files.collect_files(team["books"], "scans", lambda _: None)
    turn = begin_turn(team["books"])
    assert turn is not None
    [event] = build_briefing(team["books"], turn, str(tmp_path / "inputs")).messages
    assert list(event.attachments) == [str(tmp_path / "inputs/scans/may/invoice")]
