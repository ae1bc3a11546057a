"""On a git remote or NATS, a standby needs no third machine to know that it is connected."""

from __future__ import annotations

from contextlib import closing

import pytest

from peer.home.git_remote.mirror import open_mirror
from tests.support.agent_machines import Machine
from tests.support.moves import list_served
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
