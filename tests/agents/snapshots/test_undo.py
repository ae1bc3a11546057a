"""The changed files in an agent's log, and `peer agent undo`."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.snapshots import scan, tracking, undo
from peer.agents.turn import run_turn_in_process
from peer.home.agent_programs import PROGRAM_MARKERS
from peer.platform.untrusted_trees import OpenDirectory
from soma_protocol.errors import SomaError
from tests.support.file_trees import read_files, write_files
from tests.support.undoing import Clerk, Killed, clerk
from tests.support.web_client import WebClient

__all__ = ["clerk"]

pytestmark = [pytest.mark.integration, pytest.mark.posix]


def test_hard_linked_file_is_undone_without_changing_its_other_name(
    clerk: Clerk, tmp_path: Path
) -> None:
    """SNAPSHOT-2."""
    write_files(clerk.directory, {"gone": "1", "ledger": "1"})
    for name in ("gone", "ledger"):
        (tmp_path / name).hardlink_to(clerk.directory / name)
    clerk.take_turn({"gone": None}, lambda: (clerk.directory / "ledger").write_text("2"))
    clerk.undo()
    assert [(clerk.directory / name).read_text() for name in ("gone", "ledger")] == ["1", "1"]
    assert (tmp_path / "ledger").read_text() == "2"


def test_turn_is_shown_undone_and_redone_exactly(clerk: Clerk, tmp_path: Path) -> None:
    """SNAPSHOT-1, SNAPSHOT-3."""
    directory = clerk.directory
    write_files(directory, {"prices": "14\n", "private": "p", "old/a": "a"})
    (directory / "private").chmod(0o600)
    (directory / "inbox").mkdir()
    before = clerk.read()
    clerk.undo(code=3)

    def rearrange() -> None:
        shutil.rmtree(directory / "old")
        (directory / "old").symlink_to(tmp_path)
        status = (directory / "prices").stat()
        (directory / "prices").write_text("15\n")
        os.utime(directory / "prices", ns=(status.st_atime_ns, status.st_mtime_ns))

    turn = clerk.take_turn({"private": None, "private/b/c": "c", "inbox/\x1b\udcff": ""}, rearrange)
    after = clerk.read()
    assert {file["path"]: file["change"] for file in turn["files"]} == {
        **dict.fromkeys((r"inbox/\x1b\xff", "old", "private/b/c"), "added"),
        **dict.fromkeys(("old/a", "private"), "deleted"),
        "prices": "modified",
    }
    assert "-14\n+15\n" in clerk.log("1")["diff"]
    assert "private/b/c" in WebClient(clerk.laptop).log_in().get("/agents/clerk")
    assert "private/b/c" in clerk.laptop("agent", "log", "clerk").stdout
    assert "+15" in clerk.laptop("agent", "log", "clerk", "1").stdout
    assert clerk.take_turn({})["files"] == []
    clerk.laptop("agent", "undo", "clerk", code=6)
    clerk.laptop("agent", "undo", "clerk", "--yes", env={min(PROGRAM_MARKERS): "1"}, code=6)
    assert clerk.read() == after
    assert [action["text"] for action in clerk.undo()["actions"]] == ["Tidied."]
    assert (clerk.read(), clerk.log()[0]["is_undone"]) == (before, True)
    assert not (tmp_path / "a").exists()
    for notices in ([(1, "undone")], []):
        clerk.take_turn({})
        assert clerk.notices == notices
    assert clerk.undo()["is_redo"]
    assert clerk.read() == after


def test_undo_keeps_later_work_and_refuses_each_conflict(clerk: Clerk) -> None:
    """SNAPSHOT-3."""
    initial = read_files(clerk.directory)
    write_files(clerk.directory, {"list": "a\nb\nc\n", "notes": "0\n", "d/gone": "g"})
    clerk.take_turn({"list": "A\nb\nc\n", "notes": "0\n1\n", "new": "n", "d/gone": None})
    later = {"list": "A\nb\nC\n", "notes": "0\n1\n2\n", "other": "o", "new": "n"}
    clerk.take_turn(later, (clerk.directory / "d").rmdir)
    conflicts = [("list", "X\nb\nC\n"), ("list", None), ("new", "n2"), ("d", "d"), ("d/gone", "x")]
    for path, text in conflicts:
        write_files(clerk.directory, {path: text})
        state = clerk.read()
        clerk.undo("--turn", "1", code=1)
        assert clerk.read() == state
        write_files(clerk.directory, {path: later.get(path)})
    clerk.undo("--turn", "1")
    assert read_files(clerk.directory) == initial | {
        "list": "a\nb\nC\n",
        "notes": "0\n2\n",
        "other": "o",
        "d/gone": "g",
    }
    assert clerk.undo()["turn"] == 1
    assert read_files(clerk.directory).items() >= later.items()


def test_undo_does_not_assemble_a_repository(clerk: Clerk) -> None:
    """SNAPSHOT-7."""
    write_files(clerk.directory, {"HEAD": ""})
    clerk.take_turn({"HEAD": "x\n"})
    clerk.take_turn({"HEAD": "x\nref: refs/heads/main\n"})
    clerk.undo("--turn", "1", code=1)


def test_files_without_a_snapshot_are_named_and_left_alone(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-2."""
    monkeypatch.setattr(scan, "MAX_FILE_BYTES", 2_000)
    monkeypatch.setattr(tracking, "MAX_DIFF_BYTES", 100)
    write_files(clerk.directory, {"shrinks": "x" * 3_000, "grows": "x", "node_modules/a": "a"})
    changed = {"shrinks": "y", "grows": "y" * 3_000}
    turn = clerk.take_turn(changed | {f"f{number}": "z" * 1_900 for number in range(60)})
    assert (len(turn["files"]), turn["file_count"]) == (50, 62)
    assert clerk.log("1")["diff"].startswith("diff --git")
    result = clerk.undo()
    assert {file["path"] for file in result["not_saved"]} == changed.keys()
    assert result["skipped"] == ["node_modules"]
    assert read_files(clerk.directory).items() >= changed.items()


def test_interrupted_undo_is_rolled_back_before_any_turn(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-4."""
    write_files(clerk.directory, {"a": "1", "b": "1"})
    before = clerk.read()
    clerk.take_turn({"a": "2", "b": None, "b/c": "2"})
    after = clerk.read()
    clerk.laptop("send", "clerk", "More.")
    clerk.laptop("tick")
    faults: list[BaseException | None] = []

    def fail(directory: OpenDirectory) -> None:
        if faults and (fault := faults.pop()):
            raise fault

    monkeypatch.setattr(OpenDirectory, "_sync", fail)
    for step in range(4):
        with clerk.laptop.open("clerk") as agent:
            faults[:] = [OSError(), *[None] * 2]
            with pytest.raises(SomaError):
                undo.apply_undo(agent, undo.plan_undo(agent, None))
            assert clerk.read() == after
            faults[:] = [Killed(), *[None] * step]
            with pytest.raises(Killed):
                undo.apply_undo(agent, undo.plan_undo(agent, None))
            assert run_turn_in_process(agent, lambda turn: None, Peer.from_local) is None
        clerk.laptop("tick")
        assert clerk.read() == after
    clerk.take_turn({}, lambda: clerk.undo(code=1))
    clerk.undo()
    assert clerk.read() == before


def test_undo_covers_the_directory_and_a_write_folder_entirely_or_not_at_all(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-3, SNAPSHOT-4, FILES-3."""
    accounts = clerk.laptop.base / "accounts"
    write_files(accounts, {"ledger": "1\n"})
    clerk.write_folders = [str(accounts)]
    turn = clerk.take_turn({"note": "n"}, lambda: write_files(accounts, {"ledger": "1\n2\n"}))
    assert [file["path"].split("/")[-2:] for file in turn["files"]] == [
        ["note"],
        ["accounts", "ledger"],
    ]
    assert "accounts/ledger\n@@ -1 +1,2 @@" in clerk.log("1")["diff"]
    write_files(accounts, {"ledger": "1\n3\n"})
    clerk.undo(code=1)
    write_files(accounts, {"ledger": "1\n2\n3\n"})
    accounts.rename(accounts.with_name("unmounted"))
    clerk.undo(code=1)
    accounts.with_name("unmounted").rename(accounts)

    def die(*_: object) -> None:
        raise Killed

    with monkeypatch.context() as patch, clerk.laptop.open("clerk") as agent:
        patch.setattr(undo, "save_changes", die)
        with pytest.raises(Killed):
            undo.apply_undo(agent, undo.plan_undo(agent, None))
    clerk.laptop("tick")
    assert ("note" in clerk.read(), read_files(accounts)) == (True, {"ledger": "1\n2\n3\n"})
    clerk.undo()
    assert ("note" in clerk.read(), read_files(accounts)) == (False, {"ledger": "1\n3\n"})
    clerk.undo()
    assert read_files(accounts) == {"ledger": "1\n2\n3\n"}


def test_undo_puts_no_definition_into_effect(clerk: Clerk) -> None:
    """SNAPSHOT-3."""
    definition = (clerk.directory / "agent.toml").read_text()
    write_files(clerk.directory, {"agent.toml": f'role = "Spends"\n{definition}'})
    clerk.take_turn({"agent.toml": definition})
    clerk.undo()
    [agent] = clerk.laptop("agent", "list", "--json").json
    assert (agent["role"], bool(agent["pending_edit"])) == ("", True)


def test_turn_runs_without_git_and_never_with_its_own(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-1."""
    clerk.take_turn({"bin/git": f"#!/bin/sh\n: > {clerk.directory}/escaped"})
    (clerk.directory / "bin/git").chmod(0o755)
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(clerk.directory / "bin"))
        assert clerk.take_turn({"a": "1"})["snapshot_error"]
    assert not (clerk.directory / "escaped").exists()
    items = clerk.laptop("status", "--json").json["action_items"]
    assert "snapshot" in [item["kind"] for item in items]
    clerk.undo(code=3)


def test_dashboard_applies_only_the_undo_that_it_has_shown(clerk: Clerk) -> None:
    """WEB-11."""
    before = clerk.read()
    clerk.take_turn({"a.txt": "a", "b.txt": "b"})
    web, path = WebClient(clerk.laptop).log_in(), "/agents/clerk/undo/1"

    def show() -> str:
        return str(re.findall(r'name="digest" value="(\w+)"', web.get(path))[0])

    [link] = re.findall(r'href="(/requests/[^"]+)"', web.get(path))
    web.get(link)
    (clerk.directory / "b.txt").rename(clerk.directory / "c.txt")
    without_b = show()
    (clerk.directory / "c.txt").rename(clerk.directory / "b.txt")
    web.post(path, 409, digest=without_b)
    digest = show()
    assert {"a.txt", "b.txt"} <= set(clerk.read())
    web.post(path, digest=digest)
    web.post(path, 409, digest=digest)  # A second window must not take back the undo.
    assert clerk.read() == before


@pytest.mark.slow
def test_undo_says_that_a_request_runs_again_only_while_it_will(clerk: Clerk) -> None:
    def undo_turn(number: str) -> str:
        result = clerk.laptop("agent", "undo", "clerk", "--turn", number, "--yes")
        return result.stdout + result.stderr

    clerk.take_turn({"a": "1"})
    turn = clerk.take_turn({"b": "1"}, is_interrupted=True)
    assert "its request" not in undo_turn("1")
    for _ in ("undo", "redo"):
        assert "its request will run again when clerk is resumed" in undo_turn("2")
    clerk.laptop("request", "cancel", turn["request"])
    assert "its request" not in undo_turn("2")


def test_undo_page_says_that_a_waiting_request_continues_and_pages_its_diff(clerk: Clerk) -> None:
    def ask(turn: Turn) -> None:
        tracking.begin_tracking(agent, 1, str(clerk.directory), [])
        write_files(clerk.directory, {"a": "<1>\n" * 20_000})
        tracking.finish_tracking(agent)
        turn.ask("kay", "Is this right?")

    clerk.laptop("send", "clerk", "Tidy up.", "--kind", "question")
    clerk.laptop("tick")
    with clerk.laptop.open("clerk") as agent:
        run_turn_in_process(agent, ask, Peer.from_local)
    page = WebClient(clerk.laptop).log_in().get("/agents/clerk/undo/1")
    assert "Its request will continue when its wait is over" in page
    assert "of 20,00" in page
    assert len(page) < 150_000
