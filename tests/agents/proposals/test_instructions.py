"""An agent proposes changes to its instructions, and its owner decides them."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer import Peer, Turn
from peer.agents.proposals import lifecycle
from peer.agents.turn import run_turn_in_process
from peer.platform import untrusted_files
from peer.trust.approvals.decisions import decide, list_pending
from soma_protocol.errors import SecretError, UsageError
from tests.support.agent_machines import create_laptop
from tests.support.moves import open_shop, take_turns
from tests.support.turns import OWNER, Team

SKILL = "skills/shop/refund/SKILL.md"


class Shop:
    """The agent `clerk`, with one line of instructions."""

    def __init__(self, team: Team) -> None:
        self.team = team
        self.owner = team[OWNER]
        self.directory = team.network.base / "clerk"
        self.file = self.directory / "AGENTS.md"
        self.file.write_bytes(b"Be brief.\n")

    def run(self, action: Callable[[Turn], object], outcome: str = "done") -> None:
        def take_turn(turn: Turn) -> None:
            action(turn)

        self.team.functions["clerk"] = take_turn
        self.team.api().send("clerk", "Do better.")
        self.team.run()
        turn = self.team.list_turns("clerk")[-1]
        assert turn.outcome == outcome, turn.error

    def propose(self, text: str = "Be kind.", old: str = "", path: str = "AGENTS.md") -> None:
        self.run(lambda turn: turn.propose(path, text, old=old))

    def approve(self) -> None:
        decide(self.owner, list_pending(self.owner)[0], approve=True)

    def list_outcomes(self) -> list[tuple[str, str]]:
        self.run(lambda turn: None)
        return [(row.state, row.reason) for row in self.team.briefings["clerk"][-1].proposals]


@pytest.fixture
def shop(make_team: Callable[..., Team]) -> Shop:
    return Shop(make_team(clerk=lambda turn: None))


@pytest.mark.parametrize(
    ("path", "text", "old", "expected"),
    [
        ("AGENTS.md", "Be kind.", "", "Be brief.\nBe kind.\n"),
        ("AGENTS.md", "می\u200cروم ❤\ufe0f", "brief", "Be می\u200cروم ❤\ufe0f.\n"),
        ("AGENTS.md", "", "Be brief.\n", ""),
        (SKILL, "---\nname: refund\ndescription: >\n  Refunds.\n---\nAsk: why?\n", "", None),
    ],
)
def test_change_is_written_after_its_approval(
    shop: Shop, path: str, text: str, old: str, expected: str | None
) -> None:
    """PROPOSE-1."""
    shop.propose(text, old, path)
    assert (os.listdir(shop.directory), shop.file.read_text()) == (["AGENTS.md"], "Be brief.\n")
    shop.approve()
    assert (shop.directory / path).read_text("utf-8") == (text if expected is None else expected)
    assert (shop.list_outcomes(), list_pending(shop.owner)) == ([("applied", "")], [])


@pytest.mark.posix
def test_file_keeps_its_line_endings_and_permissions(shop: Shop) -> None:
    shop.file.write_bytes(b"One\r\nTwo")
    shop.file.chmod(0o640)
    shop.propose()
    shop.approve()
    assert shop.file.read_bytes() == b"One\r\nTwo\r\nBe kind.\r\n"
    assert shop.file.stat().st_mode & 0o777 == 0o640


def test_repeated_turn_does_not_renew_a_denied_proposal_and_learns_the_reason(shop: Shop) -> None:
    """PROPOSE-1."""

    def propose_and_fail_once(turn: Turn) -> None:
        assert turn.propose("AGENTS.md", "Be kind.").state == "denied"

    shop.run(propose_and_fail_once, "failed")
    decide(shop.owner, list_pending(shop.owner)[0], approve=False, reason="Too vague.")
    shop.team.run()
    assert "Too vague." in shop.team.prompts["clerk"][-1]
    assert (list_pending(shop.owner), shop.file.read_text()) == ([], "Be brief.\n")
    assert [len(shop.list_outcomes()) for _ in range(3)] == [1, 1, 0]


def test_changed_file_needs_an_approval_of_the_new_diff(shop: Shop) -> None:
    """PROPOSE-3."""
    shop.propose()
    shop.propose("Be fair.")
    first, second = list_pending(shop.owner)
    decide(shop.owner, first, approve=True)
    with pytest.raises(UsageError):
        decide(shop.owner, second, approve=True)
    shop.team.run()
    shop.approve()
    assert shop.file.read_text() == "Be brief.\nBe kind.\nBe fair.\n"


def test_change_that_no_longer_fits_can_only_be_denied(shop: Shop) -> None:
    shop.propose("kind", "brief")
    shop.file.write_text("Be quick.")
    shop.team.run()
    with pytest.raises(UsageError):
        shop.approve()
    decide(shop.owner, list_pending(shop.owner)[0], approve=False)
    assert (shop.file.read_text(), shop.list_outcomes()) == ("Be quick.", [("denied", "")])


@pytest.mark.parametrize("is_edited", [False, True])
def test_approval_during_a_turn_waits_for_its_end(shop: Shop, is_edited: bool) -> None:
    """PROPOSE-3."""

    def approve(turn: Turn) -> None:
        shop.approve()
        assert shop.file.read_text() == "Be brief.\n"
        if is_edited:
            shop.file.write_text("Be quick.")

    shop.propose()
    shop.run(approve)
    assert shop.file.read_text() == ("Be quick." if is_edited else "Be brief.\nBe kind.\n")
    assert len(list_pending(shop.owner)) == is_edited


@pytest.mark.parametrize("step", ["write_untrusted_file", "replace_file", "sync_folder"])
def test_interrupted_approval_is_applied_once(shop: Shop, step: str) -> None:
    """PROPOSE-3."""
    shop.propose("brief and kind", "brief")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(untrusted_files, step, Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            shop.approve()
    assert shop.list_outcomes() == [("applied", "")]
    assert [path.read_text() for path in shop.directory.iterdir()] == ["Be brief and kind.\n"]


def test_failed_write_is_reported_and_can_be_approved_again(shop: Shop) -> None:
    shop.propose()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(untrusted_files, "replace_file", Mock(side_effect=PermissionError))
        with pytest.raises(UsageError):
            shop.approve()
    shop.approve()
    assert shop.list_outcomes() == [("applied", "")]


@pytest.mark.integration
def test_applied_and_waiting_changes_survive_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def propose(turn: Turn) -> None:
        for text in ("Be kind.", "Be fair."):
            turn.propose("AGENTS.md", text)

    with open_shop(tmp_path, monkeypatch) as machines:
        machines.ask("Do better.")
        take_turns(machines.server, propose)
        machines.server("approve", machines.server("approve", "--json").json[0]["id"])
        machines.sync()
        machines.sync()
        machines.move()
        machines.laptop("tick")
        [request] = machines.laptop("approve", "--json").json
        machines.laptop("approve", request["id"])
        assert (machines.laptop.base / "books/AGENTS.md").read_text() == "Be kind.\nBe fair.\n"


@pytest.mark.posix
def test_proposal_that_could_do_more_than_it_shows_is_refused(shop: Shop) -> None:
    """PROPOSE-2."""
    (shop.directory / "skills").mkdir()
    (shop.directory / "skills/out").symlink_to(shop.directory.parent)
    (shop.directory / "SOUL.md").symlink_to("agent.toml")
    (shop.directory / "data").touch()
    (shop.directory / "GOALS.md").hardlink_to(shop.directory / "data")
    paths = [
        "agent.toml",
        ".mcp.json",
        ".git/config",
        ".claude/settings.json",
        ".claude/commands/a.md",
        "NOTES.md",
        "../AGENTS.md",
        "/AGENTS.md",
        "skills/../SKILL.md",
        "skills/a/run.sh",
        "skills/.git/SKILL.md",
        "SOUL.md",
        "GOALS.md",
        "HEARTBEAT.md",
        "skills/out/SKILL.md",
        "skills/ㅤ/SKILL.md",
    ]
    fields = ["allowed-tools: Bash", "hooks:\n  Stop: a", '"hooks": a', "{hooks: a}", " hooks: a"]
    texts = [f"---\nname: a\n{field}\n---\nText" for field in fields]
    texts += ["\n---js\nname: a\n---\nText", "Today: !`date`", "```!\ndate\n```", "a\n" * 5_000, ""]
    texts += [f"a{hidden}b" for hidden in "\r\x1b\u200b\u200d\u202e\u2028\ufe0f\U000e0041\ud800"]

    def attack(turn: Turn) -> None:
        for path, text in [*((path, "Text") for path in paths), *((SKILL, text) for text in texts)]:
            with pytest.raises(UsageError):
                turn.propose(path, text)
        with pytest.raises(SecretError):
            turn.propose(SKILL, "ghp_" + "aB3dE5gH7jK9mN1pQ2rS4tU6vW8xY0zC1fL5")

    shop.run(attack)
    assert list_pending(shop.owner) == []


def test_only_a_few_distinct_proposals_can_wait(shop: Shop) -> None:
    """PROPOSE-2."""
    texts = [f"Rule {number}." for number in range(lifecycle.MAX_OPEN_PROPOSALS)]
    for _ in range(2):
        shop.run(lambda turn: [turn.propose("AGENTS.md", text) for text in texts])
    shop.run(lambda turn: turn.propose("AGENTS.md", "One more."), "failed")
    assert len(list_pending(shop.owner)) == len(texts)


@pytest.mark.costly
def test_largest_diff_is_read_and_approved_on_another_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PROPOSE-1."""
    laptop = create_laptop(tmp_path, monkeypatch)
    desktop = laptop.invite("desktop", "--mine")
    laptop.add_agent("clerk")
    laptop("send", "clerk", "Learn this.")
    laptop("tick")
    text = '"' * 11_900
    with laptop.open("clerk") as agent:
        run_turn_in_process(agent, lambda turn: turn.propose(SKILL, text).state, Peer.from_local)
    for machine in (laptop, laptop, desktop):
        machine("tick")
    [request] = desktop("approve", "--json").json
    assert request["text"].endswith(f"\n+{text}")
    desktop("approve", request["id"])
    laptop("tick")
    assert (laptop.base / "clerk" / SKILL).read_text() == f"{text}\n"
    laptop("agent", "propose", "AGENTS.md", "Mine.", code=2)
