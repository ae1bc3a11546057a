"""A word or a name alone neither drops a text or a file, nor withholds anything."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from peer import Turn
from peer.agents.routines.folders import list_folder
from soma_protocol import DAY_MS
from tests.support.turns import Team

MakeTeam = Callable[..., Team]


def test_word_that_begins_the_name_of_a_reminder_stays_in_the_answer(make_team: MakeTeam) -> None:
    def answer(turn: Turn) -> str:
        turn.add_routine("Call Ada.", at="1h")
        return "I have set this:\nreminder"

    team = make_team(clerk=answer)
    team.api().send("clerk", "Remind me.", kind="question")
    team.run(2)
    assert team.read_inbox() == [("answer", "I have set this:\nreminder")]


def test_checklist_line_that_starts_with_a_number_sign_is_no_heading(make_team: MakeTeam) -> None:
    team = make_team(clerk=lambda turn: "")
    Path(team.network.base, "clerk", "HEARTBEAT.md").write_text("# Daily\n#1 Check the backups.\n")
    team.run(2, DAY_MS)
    assert "#1 Check the backups." in team.briefings["clerk"][0].checklist


def test_watched_file_may_start_with_a_tilde(tmp_path: Path) -> None:
    """ROUTINE-5."""
    for name in ("~300 guests.csv", "~$prices.xlsx"):
        (tmp_path / name).write_text("x")
    assert list(list_folder(str(tmp_path.resolve())).signatures) == ["~300 guests.csv"]
