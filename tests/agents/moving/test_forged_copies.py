"""A machine that was stolen gains nothing on another one through the copies that it signs."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.replication.send import send_copies
from peer.agents.routines.status import list_routines
from peer.agents.routines.store import RoutineRun, StoredRoutine
from tests.support import homes
from tests.support.file_trees import write_files
from tests.support.moves import Shop, take_turns
from tests.support.web_client import WebClient

pytestmark = pytest.mark.integration


def show_move(shop: Shop) -> str:
    return shop.laptop("agent", "move", "books", "books", code=6).stderr


def hold_call(shop: Shop) -> None:
    shop.ask("Cancel.")
    take_turns(shop.server, lambda turn: str(turn.call("shop", "POST", "/cancellations", data={})))


def test_rows_bring_no_command_and_no_path(shop: Shop, tmp_path: Path) -> None:
    """HOSTED-14."""
    private = tmp_path / "private"
    write_files(private, {"photo": "1"})
    routine = StoredRoutine("spy", "Spy.", "1h", "echo ran", str(private), "agent")
    run = RoutineRun("spy", "spy", "agent", "watch", 1, b"", str(private))
    with shop.server.open("books") as agent:
        homes.save_routine(agent, routine, run)
        send_copies(agent)
    shown = show_move(shop)
    shop.move()
    with shop.laptop.open("books") as agent:
        checks = [row for row in list_routines(agent) if row.when or row.watch]
    assert (private.exists(), checks, "Spy." in shown) == (True, [], True)


def test_final_copy_cannot_approve_a_call(shop: Shop) -> None:
    """HOSTED-14."""
    hold_call(shop)
    shop.server("agent", "pause", "books")
    [approval] = shop.server("approve", "--json").json
    shop.server("approve", approval["id"])
    assert shop.move(living=shop.server)["copy"]["is_final"]
    with shop.laptop.open("books") as agent:
        assert [call.state for call in homes.list_open_calls(agent)] == ["held"]


def test_move_names_the_files_that_run_by_themselves(shop: Shop) -> None:
    """HOSTED-14."""
    paths = [".vscode/tasks.json", "a/.mcp.json", "bare/config"]
    write_files(shop.directory, dict.fromkeys([*paths, "bare/HEAD", "page/config"], "ref: x"))
    with shop.server.open("books") as agent:
        send_copies(agent, rescan=True)
    shown = show_move(shop)
    assert [path for path in (*paths, "page/config") if path in shown] == paths


def test_malformed_turn_breaks_no_view(shop: Shop) -> None:
    """COPY-5."""
    shop.ask("Hello.")
    take_turns(shop.server)
    web = WebClient(shop.laptop).log_in()
    escape = "\x1b]0;title\x07"
    for columns in ({"outcome": escape}, {"journal_id": escape}, {"causes": "["}):
        with shop.server.open("books") as agent:
            homes.change_turn(agent, 1, **columns)
            send_copies(agent)
        assert "\x1b" not in shop.laptop.run(["agent", "log", "books"]).stdout
        shop.laptop("status")
        web.get("/")


def test_forged_hash_and_id_name_no_file(shop: Shop) -> None:
    """HOSTED-14."""
    message_id = shop.ask("Hello.")
    shop.sync()
    with shop.server.open("books") as agent:
        homes.set_item_id(agent, message_id, "../../..")
        send_copies(agent)
    shop.move()
    with shop.laptop.open("books") as agent:
        size = agent.blobs.get_size(str(shop.directory / "NOTES.md"))
        has_id = "../../.." in str(homes.read_copied_rows(agent.home)["item"])
    assert (size, has_id) == (None, False)
