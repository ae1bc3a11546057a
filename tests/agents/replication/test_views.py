"""Each of the owner's machines shows every agent's turns and conversations, and missing copies."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Turn
from peer.agents.connections.actions import list_recent_actions, prepare_report
from peer.agents.connections.store import StoredCall
from peer.agents.replication.copies import open_copy
from peer.agents.replication.send import send_copies
from peer.agents.snapshots import transfer
from peer.agents.status import open_agent_records
from peer.interfaces.conversation import list_conversation
from soma_protocol.errors import SomaError
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.copies import Shop
from tests.support.web_client import WebClient

QUESTION = "We have sold the last of the old stock, and the list is gone. What does a kettle cost?"


def get_copies(machine: Machine) -> Any:
    return machine("status", "--json").json["agents"][0]["copies"]


@pytest.mark.costly
def test_status_counts_only_an_acknowledged_copy(tmp_path: Path, monkeypatch) -> None:
    """FORMAT-25."""
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("clerk")
    assert not get_copies(laptop)["is_possible"]
    assert "peer agent show clerk" in laptop("status").stdout
    server = laptop.invite("server", "--mine")
    assert get_copies(laptop)["machines"] == []
    for machine in (laptop, server, laptop):
        machine("tick")
    assert get_copies(laptop)["machines"] == get_copies(server)["machines"] == ["server"]
    assert "peer agent show clerk" not in laptop("status").stdout
    laptop("member", "revoke", "server")
    laptop("tick")
    assert get_copies(laptop)["machines"] == []


@pytest.mark.costly
def test_both_machines_warn_when_the_files_cannot_be_copied(shop: Shop, monkeypatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise SomaError("git is missing")

    with monkeypatch.context() as patch:
        patch.setattr(transfer, "export_files", fail)
        shop.tick()
        for machine in (shop.laptop, shop.server):
            items = machine("status", "--json").json["action_items"]
            assert "stale_copy" in [item["kind"] for item in items]
    shop.tick()
    assert not (get_copies(shop.laptop)["problem"])
    assert not (get_copies(shop.server)["problem"])


@pytest.mark.costly
def test_log_is_the_same_on_both_machines_without_a_tick(shop: Shop) -> None:
    shop.ask(QUESTION, lambda turn: "14 euros.")
    [turn] = shop.laptop("agent", "log", "clerk", "--json").json
    assert [turn] == shop.server("agent", "log", "clerk", "--json").json
    messages = shop.laptop("agent", "log", "clerk", "1", "--json").json["messages"]
    assert [message["text"] for message in messages] == [QUESTION, "14 euros."]
    assert shop.server("agent", "log", "clerk", "1", "--json").json["files"] == []
    for number in (2, 2**70):
        shop.laptop("agent", "log", "clerk", str(number), code=3)


@pytest.mark.integration
def test_dashboard_shows_the_turns_and_mail_of_another_machine(shop: Shop) -> None:
    (shop.directory / "NOTES.md").write_text("Kettles sell well.")
    send_copies(shop.agent, rescan=True)
    shop.ask(QUESTION, lambda turn: "14 euros.")
    shop.tick()
    web = WebClient(shop.laptop).log_in()
    assert "14 euros." in web.get("/")
    page = web.get("/agents/clerk")
    thread = web.get(re.findall(r'href="(/requests/\w+)"', page)[0])
    assert 'data-kind="turn"' in thread
    assert "Kettles sell well." in page
    web.get("/agents/clerk/undo/1", code=404)
    assert QUESTION in thread
    assert "compromised" not in thread
    web.get("/requests?agent=../clerk", code=404)


@pytest.mark.costly
def test_trace_marks_a_copy_that_is_behind_or_malformed(shop: Shop) -> None:
    """WEB-14."""
    shop.tick()
    [asked] = shop.laptop("send", "clerk", QUESTION, "--kind", "question", "--json").json["ids"]

    def summarize() -> tuple[int, bool]:
        request = shop.laptop("message", "trace", asked, "--json").json["request"]
        return request["turn_count"], request["is_complete"]

    assert summarize() == (0, False)
    shop.server.take_turn("clerk")
    shop.tick()
    assert summarize() == (1, True)
    with closing(open_copy(shop.copy)) as home:
        homes.change_turn(home, 1, causes="[1]", changes="[]")
    assert summarize() == (0, False)
    web = WebClient(shop.laptop).log_in()
    assert 'class="gap"' in web.get("/")
    for path in ("/requests?view=finished", f"/requests/{asked}", "/agents/clerk"):
        assert QUESTION in web.get(path)


def test_copy_has_the_recent_actions_and_those_that_are_reported(shop: Shop) -> None:
    """CALL-21."""

    def refund(turn: Turn) -> str:
        call = StoredCall("a" * 26, 1, 1, "shop", "POST", "/refunds", "7", "", 1, "done")
        homes.save_call(shop.agent, call._replace(send_count=1, changed_at=5))
        return "Done."

    shop.ask("Refund it.", refund)
    shop.tick()
    with open_agent_records(shop.kay, "clerk") as copy:
        assert copy is not None
        [recent] = list_recent_actions(copy, 5)
        assert not prepare_report(copy, recent.request, shop.kay.address).entries
    [action] = list_conversation(shop.kay, "clerk")[-1].actions
    assert action == recent.action
