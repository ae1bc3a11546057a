"""No page waits for the shared folder. The sync looks at it, and the pages show its findings."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from peer.interfaces.web.server import stream_changes
from soma_registry.folder import FolderShare
from tests.support.held_calls import create_shop, hold_call
from tests.support.polling import wait_until
from tests.support.web_client import WebClient, list_get_routes

pytestmark = pytest.mark.costly


def test_no_page_uses_the_shared_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    laptop = create_shop(tmp_path, monkeypatch)
    id = hold_call(laptop, {"amount": 12})
    [request] = laptop("request", "list", "--json").json
    laptop.invite("server", "--mine")
    laptop("halt", "server")
    web = WebClient(laptop).log_in()
    accesses: list[object] = []
    for name in ("read", "read_many", "read_range", "list_entries", "list_names", "write"):
        monkeypatch.setattr(FolderShare, name, lambda _, path, *rest: accesses.append(path))
    paths = [route for route in list_get_routes() if "{" not in route]
    paths += ["/agents/clerk", f"/approvals/{id}", f"/requests/{request['id']}"]
    for path in paths:
        web.get(path)
        assert accesses == [], path
    web.get("/agents/absent", 404)
    web.post(f"/approvals/{id}/approve", 200, **{"value-1": "-12"})
    assert accesses == []


def test_open_page_learns_of_an_outage_and_an_applicant_from_the_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_shop(tmp_path, monkeypatch)
    laptop("join", str(laptop.share), "--name", "ann", "--home", str(laptop.base / "other"))
    web = WebClient(laptop).log_in()
    sync = web.site.sync
    unmounted = laptop.share.rename(tmp_path / "unmounted")

    async def listen() -> None:
        changes = stream_changes(
            web.site.folder, "/", bool, list_findings=lambda: [each.text for each in sync.findings]
        )
        await anext(changes)
        web.look_at_share()
        assert await asyncio.wait_for(anext(changes), 30)

    asyncio.run(listen())
    assert "The shared folder cannot be used" in web.get("/network")
    unmounted.rename(laptop.share)
    sync.poll("/network")
    wait_until(lambda: "ann is waiting to be admitted" in web.get("/network"))
    assert sync._thread is not None
    sync._thread.join()
    assert "cannot be used" not in web.get("/network")
