"""The files that turns attach to their messages."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer import Turn
from peer.agents.briefing.builder import build_briefing
from peer.agents.files import save_to_inputs
from peer.agents.runner.launcher import INPUTS_FOLDER, get_turn_folder
from peer.agents.runner.lifecycle import begin_turn
from peer.bus.delivery import download
from peer.home.caller import TURN_PROGRAM
from soma_protocol.errors import HumanNeededError, SecretError, SomaError, UsageError
from tests.support import homes
from tests.support.agent_machines import create_laptop
from tests.support.turns import OWNER, Team

pytestmark = pytest.mark.costly

MakeTeam = Callable[..., Team]
TOKEN = "ghp_" + "k3Vab2C7x9Qm" * 3


def save_owner_files(team: Team, folder: Path) -> list[tuple[str, str]]:
    """Return the name and the content of each file in the owner's inbox."""
    folder.mkdir()
    api = team.api()
    messages = [message for message in api.inbox(offline=True) if message.attachments]
    saved = [file for message in messages for file in api.save(message.id, str(folder))]
    return [(file.name, Path(file.path).read_text()) for file in saved]


def call_in_turn(make_team: MakeTeam, action: Callable[[Turn], object], **options: Any) -> object:
    """Return the result or the error of an action in a turn of the agent `clerk`."""
    outcomes: list[object] = []

    def clerk(turn: Turn) -> None:
        try:
            outcomes.append(action(turn))
        except SomaError as error:
            outcomes.append(error)

    team = make_team(clerk=clerk, other=lambda turn: None)
    team.configure("clerk", **options)
    team.api().send("clerk", "Send it.")
    team.run(2)
    return outcomes[0]


def test_file_passes_through_a_teammate_to_the_owner_before_the_final_text(
    make_team: MakeTeam, tmp_path: Path
) -> None:
    """FILES-1."""

    def books(turn: Turn) -> str:
        sold = Path(turn.messages[0].attachments[0]).read_text()
        (tmp_path / "books/sales.csv").write_text(f"{sold},total")
        turn.reply(turn.messages[0], "The figures.", attachments=["sales.csv"])
        return "NO_REPLY"

    def desk(turn: Turn) -> str:
        files = [path for message in turn.messages for path in message.attachments]
        if not turn.open_questions:
            turn.ask("books", "Add these up.", attachments=files)
            return ""
        turn.reply(turn.open_questions[0], "Here it is.", attachments=files)
        return "Sales rose."

    team = make_team(desk=desk, books=books)
    (tmp_path / "orders.csv").write_text("12")
    team.api().send("desk", "Sales?", kind="question", attach=[str(tmp_path / "orders.csv")])
    team.run(6)
    assert sorted(team.read_inbox()) == [("answer", "Here it is."), ("answer", "Sales rose.")]
    assert save_owner_files(team, tmp_path / "saved") == [("sales.csv", "12,total")]
    assert len(team.briefings["desk"]) == 2


def test_asker_continues_once_when_the_file_arrives_long_after_the_final_text(
    make_team: MakeTeam, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-9."""

    def books(turn: Turn) -> str:
        (tmp_path / "books/sales.csv").write_text("12")
        turn.reply(turn.messages[0], "The figures.", attachments=["sales.csv"])
        return "They rose."

    def desk(turn: Turn) -> None:
        if not turn.open_questions:
            turn.ask("books", "Sales?")

    team = make_team(desk=desk, books=books)
    team.api().send("desk", "Sales?", kind="question")
    with monkeypatch.context() as patch:
        patch.setattr(download, "MAX_TICK_MS", 0)
        team.run(3)
    assert (len(team.briefings["books"]), len(team.briefings["desk"])) == (1, 1)
    team.run(3)
    assert list(map(sorted, team.list_texts("desk")[1:])) == [["The figures.", "They rose."]]


def test_command_passes_on_a_file_that_its_turn_has_in_the_home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    server.add_agent("books")
    laptop("member", "admit", "books")
    (laptop.base / "orders.csv").write_text("12")
    [question] = laptop("send", "books", "Back.", "--attach", "orders.csv", "--json").json["ids"]
    server("tick")
    with server.open("books") as agent:
        turn = begin_turn(agent)
        assert turn is not None
        assert agent.folder is not None
        folder = Path(get_turn_folder(agent.folder, turn.id))
        [message] = build_briefing(agent, turn, str(folder / INPUTS_FOLDER)).messages
    variables = {"PEER_AGENT": agent.address, "PEER_TURN": str(folder / "turn.json")}
    variables["PEER_PROGRAM"] = TURN_PROGRAM
    reply = ("message", "reply", question, "Here.", "--attach")
    server(*reply, str(folder / INPUTS_FOLDER / "../../../identity.json"), env=variables, code=2)
    server(*reply, message.attachments[0], env=variables)
    [answer] = laptop("inbox", "--json").json
    [saved] = laptop("message", "show", answer["id"], "--save", ".", "--json").json["saved"]
    assert Path(saved["path"]).read_text() == "12"


def test_question_to_all_carries_its_file(make_team: MakeTeam, tmp_path: Path) -> None:
    def desk(turn: Turn) -> str:
        if turn.open_questions:
            return turn.messages[0].text
        turn.ask("all", "What is this?", attachments=[Path("scan.txt")])
        return ""

    team = make_team(
        desk=desk, books=lambda turn: Path(turn.messages[0].attachments[0]).read_text()
    )
    (tmp_path / "desk/scan.txt").write_text("An invoice.")
    team.api().send("desk", "Well?", kind="question")
    team.run(6)
    assert team.read_inbox() == [("answer", "An invoice.")]


def test_repeated_turn_does_not_send_a_regenerated_file_again(
    make_team: MakeTeam, tmp_path: Path
) -> None:
    """CAUSE-7."""

    def clerk(turn: Turn) -> None:
        attempt = len(team.briefings["clerk"])
        (tmp_path / "clerk/report.txt").write_text(f"attempt {attempt}")
        turn.send(OWNER, "The report.", attachments=["report.txt"])
        if attempt == 1:
            raise RuntimeError

    team = make_team(clerk=clerk)
    team.api().send("clerk", "Report.")
    team.run(4, step_ms=60_000)
    assert [turn.outcome for turn in team.list_turns("clerk")] == ["failed", "done"]
    assert "report.txt" in team.prompts["clerk"][1]
    assert save_owner_files(team, tmp_path / "saved") == [("report.txt", "attempt 1")]


@pytest.mark.parametrize("versions", [["draft", "final"], ["draft", "draft"]])
def test_continuation_sends_a_file_again_only_if_it_has_changed(
    make_team: MakeTeam, tmp_path: Path, versions: list[str]
) -> None:
    def clerk(turn: Turn) -> None:
        (tmp_path / "clerk/report.txt").write_text(versions[len(team.briefings["clerk"]) - 1])
        turn.send(OWNER, "The report.", attachments=["report.txt"])
        if len(team.briefings["clerk"]) == 1:
            turn.ask("books", "Is it right?")

    team = make_team(clerk=clerk, books=lambda turn: "No.")
    team.api().send("clerk", "Report.")
    team.run(6)
    assert len(team.briefings["clerk"]) == 2
    assert {text for _, text in save_owner_files(team, tmp_path / "saved")} == set(versions)
    assert len(os.listdir(tmp_path / "saved")) == len(set(versions))


@pytest.mark.skipif(os.name != "posix", reason="It needs links and a FIFO.")
def test_engine_cannot_attach_a_file_that_it_may_not_read(
    make_team: MakeTeam, tmp_path: Path
) -> None:
    """FILES-1."""
    paths = ["../private.txt", "../other/notes.txt", "../clerk-2/notes.txt", "soft", "hard"]
    paths += ["folder/private.txt", "fifo", ".", "missing", "/dev/zero", "/proc/self/environ"]
    paths += ["../shop/soft", "../shop/../private.txt", "../moved/private.txt", "nul\0"]

    def attach(turn: Turn) -> list[str]:
        for name in ("linked.txt", "private.txt", "other/notes.txt", "clerk-2/notes.txt"):
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text("CONFIDENTIAL")
        (tmp_path / "shop").mkdir()
        for name in ("clerk/soft", "shop/soft"):
            (tmp_path / name).symlink_to(tmp_path / "private.txt")
        (tmp_path / "clerk/folder").symlink_to(tmp_path)
        (tmp_path / "moved").symlink_to(tmp_path)
        os.link(tmp_path / "linked.txt", tmp_path / "clerk/hard")
        os.mkfifo(tmp_path / "clerk/fifo")
        refused = []
        for path in paths:
            try:
                turn.send("other", "Look.", attachments=[path])
            except UsageError:
                refused.append(path)
        return refused

    folders = (str(tmp_path / "shop"), str(tmp_path / "moved"))
    outcome = call_in_turn(make_team, attach, engines=("claude",), read_folders=folders)
    assert outcome == paths


def test_engine_cannot_attach_a_login_in_its_directory(
    make_team: MakeTeam, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FILES-1."""

    def attach(turn: Turn) -> str:
        (tmp_path / "clerk/keys").mkdir()
        (tmp_path / "clerk/keys/login").write_text("CONFIDENTIAL")
        (tmp_path / "user").mkdir()
        (tmp_path / "user/.aws").symlink_to(tmp_path / "clerk/keys")
        monkeypatch.setenv("HOME", str(tmp_path / "user"))
        return turn.send("other", "Look.", attachments=["./keys/login"])

    assert isinstance(call_in_turn(make_team, attach, engines=("claude",)), UsageError)


@pytest.mark.parametrize(("engines", "encoding"), [((), "utf-16"), (("claude",), "utf-8")])
def test_file_with_a_secret_is_refused(
    make_team: MakeTeam, tmp_path: Path, engines: tuple[str, ...], encoding: str
) -> None:
    def attach(turn: Turn) -> str:
        (tmp_path / "clerk/notes.txt").write_text(f"token {TOKEN}", encoding)
        return turn.send("other", "Look.", attachments=["notes.txt"])

    assert isinstance(call_in_turn(make_team, attach, engines=engines), SecretError)


def test_function_cannot_attach_a_file_of_the_home(make_team: MakeTeam) -> None:
    def attach(turn: Turn) -> str:
        return turn.send("other", "Look.", attachments=[f"{turn.peer.folder}/identity.json"])

    assert isinstance(call_in_turn(make_team, attach), HumanNeededError)


def test_engine_attaches_its_own_files_granted_ones_and_those_of_an_earlier_turn(
    make_team: MakeTeam, tmp_path: Path
) -> None:
    """FILES-1."""

    def clerk(turn: Turn) -> None:
        if turn.messages[0].text == "Return it.":
            received = save_to_inputs(turn.peer.local, homes.get_message(turn.peer, earlier.ids[0]))
            turn.send(OWNER, "All three.", attachments=["own", tmp_path / "shop/bill", *received])

    team = make_team(clerk=clerk)
    team.configure("clerk", engines=("claude",), read_folders=(str(tmp_path / "shop"),))
    (tmp_path / "shop").mkdir()
    for name in ("clerk/own", "shop/bill", "sent"):
        (tmp_path / name).write_text(name)
    earlier = team.api().send("clerk", "Keep this.", attach=[str(tmp_path / "sent")])
    team.run(2)
    team.api().send("clerk", "Return it.")
    team.run(2)
    saved = save_owner_files(team, tmp_path / "saved")
    assert saved == [("own", "clerk/own"), ("bill", "shop/bill"), ("sent", "sent")]
