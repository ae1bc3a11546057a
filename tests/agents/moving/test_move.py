"""`peer agent move` continues an agent on another machine of its owner."""

from __future__ import annotations

import os
import shutil
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer import Turn
from peer.agents.definition import engine_keys
from peer.agents.hosting import join_agent
from peer.agents.routines.files import collect_files
from peer.bus.mail.send import send_items
from peer.engines.sandbox.probe import SandboxProblem
from peer.home.storage import Home, state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareDeniedError
from soma_protocol.messages import Handover
from tests.support import homes
from tests.support.moves import Shop, list_served, take_turns

pytestmark = pytest.mark.integration

INSIGHT = "Birch delivers only on Mondays."
STEPS = (
    "peer.agents.moving.handover.send_items",
    "peer.agents.identities.delete_identity",
    "peer.agents.snapshots.transfer.restore_files",
    "peer.agents.hosting.create_database",
    "peer.agents.moving.restore._restore_knowledge",
    "peer.agents.hosting.ensure_identity",
    "peer.agents.hosting.register_peer",
    "peer.interfaces.installation.agents.admit_peer",
    "peer.interfaces.installation.agents.tick_agent",
    "peer.agents.replication.receive.delete_copy",
    "peer.bus.delivery.resend.compose_automatic",
)


class Killed(BaseException):
    pass


def list_key_states(shop: Shop) -> list[str]:
    shop.laptop("tick")
    with shop.laptop.open("kay") as laptop:
        member = get_authorization(laptop).find_member("books")
    assert member is not None
    assert member.reuse_count == 0, "the reputation belongs to the name's holder"
    return [entry.state for entry in member.keys]


def test_living_machine_hands_over_all_open_work(shop: Shop) -> None:
    """HOSTED-11, HOSTED-12."""

    def begin(turn: Turn) -> None:
        turn.share(INSIGHT)
        turn.add_routine("Count the stock.", at=timedelta(days=2))
        turn.ask("kay", "Which order?")
        turn.call("shop", "POST", "/cancellations", data={})

    laptop = shop.laptop
    shop.ask("Cancel.")
    take_turns(shop.server, begin)
    shop.sync()
    (shop.directory / "NOTES.md").write_text("Birch costs 15.")
    assert shop.move(living=shop.server)["copy"]["is_final"]
    assert (laptop.base / "books/NOTES.md").read_text() == "Birch costs 15."
    assert "Count the stock." in laptop("agent", "show", "books", "--json").stdout
    assert len(laptop("agent", "log", "books", "--json").json) == 1
    assert list_key_states(shop) == ["retired", "active"]
    assert laptop("member", "revoke", "server", "--json").json["agents"] == []
    assert list_key_states(shop) == ["compromised", "active"]
    for reader in ("kay", "books"):
        assert INSIGHT in laptop("knowledge", "search", "Birch", "--json", "--as", reader).stdout
    [request] = laptop("approve", "--json").json
    laptop("approve", request["id"], "--deny")
    [question] = (row for row in laptop("inbox", "--json").json if row["kind"] == "question")
    laptop("message", "reply", question["id"], "Order 7.")
    [briefing] = take_turns(laptop)
    assert not briefing.causes[0].may_be_begun
    assert ["Order 7." in answer for answer in shop.list_answers()] == [True]


def test_moved_agent_recalls_its_mail_and_gets_only_unhandled_files(shop: Shop) -> None:
    scans = shop.server.base / "scans"
    scans.mkdir()
    (scans / "old.txt").write_text("1")
    file = shop.directory / "agent.toml"
    file.write_text(f"{file.read_text()}[routines.scan]\ntext = 'File.'\nwatch = '{scans}'\n")
    shop.server.add_agent("books")
    shop.ask("The plumber comes on Tuesday.")
    take_turns(shop.server, lambda _: str((shop.directory / "NOTES.md").write_text("Changed.")))
    (scans / "waiting.txt").write_text("2")
    with shop.server.open("books") as agent:
        collect_files(agent, "scan", lambda _: None)
    shop.sync()
    os.utime(scans / "old.txt", (1, 1))
    shop.move()
    with shop.laptop.open("books") as agent:
        collect_files(agent, "scan", lambda _: None)
    hits: list[str] = []
    [briefing] = take_turns(
        shop.laptop, lambda turn: hits.extend(hit.text for hit in turn.search("plumber"))
    )
    assert [Path(path).name for path in briefing.messages[0].attachments] == ["waiting.txt"]
    assert briefing.causes[0].may_be_begun
    assert any("Tuesday" in text for text in hits)


def test_move_uses_the_applied_definition_and_lists_missing_secrets_and_files(shop: Shop) -> None:
    """HOSTED-14."""
    scans = shop.server.base / "scans"
    scans.mkdir()
    file = shop.directory / "agent.toml"
    addition = (
        f"headers = {{Key = '${{KEY}}'}}\n[routines.scan]\ntext = 'File.'\nwatch = '{scans}'\n"
    )
    client = "authorize = 'https://a.test', token = 'https://a.test', client_id = 'own'"
    addition += f"[connections.diary]\nurl = 'https://a.test'\noauth = {{{client}}}\n"
    file.write_text(file.read_text() + addition)
    shop.server.add_agent("books")
    file.write_text("web = true\n" + file.read_text())
    (shop.directory / ".env").write_text("A=1")
    scans.rmdir()
    shop.sync()
    shop.laptop("agent", "move", "books", "books", code=6)
    assert not (shop.laptop.base / "books").exists()
    moved = shop.move(living=shop.server)
    assert (moved["missing_secrets"], list(moved["copy"]["omitted"])) == (["KEY"], [".env"])
    assert moved["missing_logins"] == ["diary"]  # LOGIN-8
    assert [str(scans) in problem for problem in moved["copy"]["problems"]] == [True]
    shown = shop.laptop("agent", "show", "books", "--json").json
    assert (shown["reads_web"], bool(shown["pending_edit"])) == (False, True)


def test_grants_that_change_after_the_confirmation_are_shown_again(shop: Shop) -> None:
    """HOSTED-14. Until then, the stopped agent can be resumed."""
    with shop.lose_copies():
        shop.server.add_agent("books", "--web")
    shop.move(living=shop.server, code=1)
    shop.ask("waiting")
    assert list_served(shop.server) == []
    shop.server("agent", "resume", "books")
    assert list_served(shop.server) == ["waiting"]
    assert not shop.move()["copy"]["is_final"]


def test_no_file_is_overwritten_on_the_way_there_and_back(shop: Shop) -> None:
    """HOSTED-14."""
    notes = shop.laptop.base / "books/NOTES.md"
    notes.parent.mkdir()
    notes.write_text("Unrelated.")
    shop.move(code=2)
    assert notes.read_text() == "Unrelated."
    notes.unlink()
    shop.move()
    notes.write_text("Birch costs 15.")
    shop.ask("waiting")
    moved = shop.move(shop.server, living=shop.laptop)
    assert (shop.directory / "NOTES.md").read_text() == "Birch costs 15."
    assert (shop.server.base / "books.before-move-1/NOTES.md").read_text() == "Birch costs 14."
    assert list_served(shop.server) == list_served(shop.laptop) == []
    assert shop.move(shop.server)["admit_command"] == moved["admit_command"]
    shop.laptop(*moved["admit_command"].split()[1:])
    assert list_served(shop.server) == ["waiting"]
    assert shop.list_answers() == ["waiting"]


@pytest.mark.parametrize(("revoked", "name"), [("books", "spare"), ("server", "server")])
def test_revoked_agent_moves_to_a_machine_that_joins_later(
    shop: Shop, revoked: str, name: str
) -> None:
    shop.ask("waiting")
    shop.sync()
    shutil.rmtree(shop.server.base)
    shop.laptop("member", "revoke", revoked)
    spare = shop.laptop.invite(name, "--mine")
    shop.move(spare)
    shop.laptop("member", "admit", "books")
    assert list_key_states(shop) == ["compromised", "active"]
    assert list_served(spare) == ["waiting"]


@pytest.mark.parametrize("may_rename", [True, False])
def test_shared_directory_of_another_account_is_replaced(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, may_rename: bool
) -> None:
    """HOSTED-12."""
    marker = shop.laptop.share / "peers/books/foreign"
    marker.touch()
    monkeypatch.setattr("os.access", lambda path, *_, **__: not Path(path, marker.name).exists())
    shop.ask("waiting")
    if not may_rename:
        denial = Mock(side_effect=ShareDeniedError("denied"))
        monkeypatch.setattr("peer.home.shared_folder.set_aside", denial)
        shop.move(code=5)
    shop.move(living=None if may_rename else shop.server)
    assert not marker.exists()
    assert (list_served(shop.server), list_served(shop.laptop)) == ([], ["waiting"])


def test_colleague_and_agent_can_neither_move_nor_stop_it(shop: Shop) -> None:
    """HOSTED-11, HOSTED-12."""
    colleague = shop.laptop.invite("colleague", "--squad", "team")
    shop.laptop.add_agent("helper")
    shop.move(colleague, code=6)
    assert shop.laptop.run(["agent", "move", "books", "new", "--yes", "--as", "helper"]).exit_code
    with shop.server.open("books") as agent:
        key = agent.signer.key

    def claim_move(home: Home) -> None:
        with home.transaction():
            homes.set_value(home, state_keys.PREDECESSOR_KEY, key)

    for machine, name in ((shop.laptop, "helper"), (colleague, "colleague")):
        with machine.open(name) as attacker:
            send_items(attacker, ["books"], [Handover(key=key)])
    with colleague.open("colleague") as attacker:
        join_agent(attacker, "books", claim_move)
    with colleague.open("books") as impostor:
        shop.laptop("member", "admit", "books", "--fingerprint", impostor.fingerprint, code=6)
    shop.ask("waiting")
    assert list_served(shop.server) == ["waiting"]


def test_move_that_is_killed_at_each_step_is_finished_by_repeating_it(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-14."""

    def kill(*_: object, **__: object) -> None:
        raise Killed

    shop.ask("copied")
    shop.sync()
    shop.ask("in transit")
    for step in STEPS:
        with monkeypatch.context() as patch:
            patch.setattr(step, kill)
            with pytest.raises(Killed):
                shop.move()
        assert len(shop.laptop("agent", "list", "--json").json) == 1
    assert shop.move()["admitted"]
    assert list_key_states(shop) == ["retired", "active"]
    assert list_served(shop.laptop) == shop.list_answers() == ["copied", "in transit"]
    assert (shop.laptop.base / "books/NOTES.md").read_text() == "Birch costs 14."


def test_moved_agent_recalls_its_mail_and_notes(shop: Shop) -> None:
    """PAST-1."""
    for text in (INSIGHT, "Hello."):
        shop.ask(text)
        take_turns(shop.server, lambda turn: "Noted.")
    shop.sync()
    shop.move()
    shop.ask("When does Birch deliver?")
    [briefing] = take_turns(shop.laptop)
    assert {row.text for row in briefing.memories} >= {INSIGHT, "Birch costs 14."}


@pytest.mark.parametrize("is_resumed", [True, False])
def test_old_handover_counts_only_if_its_machine_confirms_it(shop: Shop, is_resumed: bool) -> None:
    """HOSTED-13."""
    with shop.lose_copies():
        shop.server.add_agent("books", "--web")
    shop.move(living=shop.server, code=1)
    if is_resumed:
        with shop.lose_copies():
            shop.server("agent", "resume", "books")
    assert shop.move(living=None if is_resumed else shop.server)["copy"]["is_final"] != is_resumed


def test_move_ends_by_naming_a_missing_sandbox(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    """BACKUP-9."""
    problems: list[SandboxProblem] = []
    monkeypatch.setattr(engine_keys, "find_sandbox_problem", lambda _: next(iter(problems), None))
    for key, value in (("url", "http://127.0.0.1:9/v1"), ("model", "small")):
        for machine in (shop.server, shop.laptop):
            machine("config", "set", f"providers.local.{key}", value)
    shop.server("agent", "add", "books", "--engine", "local", "--yes")
    shop.sync()
    problems.append(SandboxProblem("none", "add one"))
    [obstacle] = shop.move(living=shop.server)["obstacles"]
    assert problems[0].remedy in obstacle
