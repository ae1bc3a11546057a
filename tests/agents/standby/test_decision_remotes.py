"""On a git remote or NATS, a standby needs no third machine to know that it is connected."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from peer import Peer
from peer.agents.connections.clients import open_transport, send_approved_calls
from peer.agents.turn import run_turn_in_process
from peer.home.git_remote.mirror import open_mirror
from tests.support.agent_machines import Machine
from tests.support.moves import list_served, take_turns
from tests.support.refunds import ask_refund, list_calls, list_made, refund, send_approved
from tests.support.servers.git_servers import https_server
from tests.support.servers.local_nats import LocalNatsServers
from tests.support.standbys import INTERVAL_MS, open_office

__all__ = ["https_server"]
pytestmark = pytest.mark.integration


@pytest.fixture(params=["git", "nats"])
def remote(request, tmp_path):
    """Yield the URL of a shared folder, and a function that switches its server on or off."""
    if request.param == "git":
        server = request.getfixturevalue("https_server")
        yield server.create_repository(), lambda is_on: setattr(server, "is_down", not is_on)
        return
    with closing(LocalNatsServers(str(tmp_path))) as servers:
        yield servers.share_url("team"), lambda is_on: (servers.start if is_on else servers.kill)(0)


@pytest.fixture
def pair(remote, tmp_path, monkeypatch):
    """Yield an office of two machines, whose laptop is the standby, with an open request."""
    run = Machine.run

    def run_as_new_process(*arguments, **options):
        open_mirror.cache_clear()  # Otherwise a command would reuse the previous one's fetch.
        return run(*arguments, **options)

    monkeypatch.setattr(Machine, "run", run_as_new_process)
    monkeypatch.setattr(Machine, "share", remote[0])
    with open_office(tmp_path, monkeypatch) as office:
        office.pretend_sandbox()
        office.laptop("member", "revoke", "mini")
        office.machines = (office.server, office.laptop)
        office.prepare(office.laptop)
        office.ask("One.")
        yield office


def test_standby_that_reaches_the_remote_takes_over_unasked(pair):
    """STANDBY-3."""
    pair.pass_ticks(3, pair.laptop)
    assert list_served(pair.laptop) == ["One."]
    pair.pass_ticks(1)
    assert pair.find_host(pair.server) == "kay"


def test_standby_that_could_not_reach_the_remote_does_not_take_over(pair, remote):
    """STANDBY-3, STANDBY-4: after an outage, the host may only have been unable to write."""
    _, switch = remote
    switch(False)
    for _ in range(4):
        pair.offset_ms += INTERVAL_MS
        pair.laptop("tick", code=5)
    switch(True)
    pair.offset_ms += 15 * INTERVAL_MS
    pair.pass_ticks(7, pair.laptop)
    assert pair.find_host() == "server"
    assert len(pair.list_approvals(pair.laptop, "takeover")) == 1


@pytest.mark.parametrize("has_lost_agent", [False, True])
def test_returning_host_holds_its_calls_until_it_has_read_the_remote(
    pair, remote, monkeypatch, has_lost_agent
):
    """STANDBY-7, CALL-15. A is approved before the absence, and a rule covers B."""
    monkeypatch.setattr("peer.agents.runner.launcher.start_agent_process", lambda *_, **__: None)
    (_, switch), server = remote, pair.server
    take_turns(server, lambda turn: turn.call("shop", "POST", "/returns", data={"order": "A"}).text)
    server("approve", list_calls(pair, server)["A"][0])
    ask_refund(pair, "B")
    pair.pass_ticks(1)
    if has_lost_agent:
        pair.pass_ticks(4, pair.laptop)
    pair.offset_ms += 60 * INTERVAL_MS
    with server.open("books") as agent:
        switch(False)
        open_mirror.cache_clear()
        opener = partial(open_transport, agent, agent)
        send_approved_calls(agent, opener)
        while turn := run_turn_in_process(agent, refund, Peer.from_local, opener):
            assert not turn.error
    for _ in range(2):
        pair.offset_ms += 3 * INTERVAL_MS
        server("tick", code=5)
    calls = list_calls(pair, server)
    assert (sorted(calls), list_made(pair)) == (["A", "B"], [])
    assert all("a standby may have made it" in notes for _, notes in calls.values())

    switch(True)
    pair.pass_ticks(2, server)
    if has_lost_agent:
        assert (pair.find_host(server), list_made(pair)) == ("kay", [])
    else:
        assert send_approved(pair, server) == ["A"]
        assert list(list_calls(pair, server)) == ["B"]
