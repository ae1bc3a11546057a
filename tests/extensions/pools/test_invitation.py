"""Inviting a pool, and cancelling its token."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.pools.signing import parse_token
from tests.support.peer_cli import PeerCli


class Machine(PeerCli):
    """A CLI runner with its own home, standing in for a separate machine."""

    def __init__(self, base: Path, name: str) -> None:
        super().__init__(base, {"PEER_HOME": str(base / name), "LOGNAME": "kay"})


@pytest.fixture
def kay(tmp_path: Path) -> Machine:
    """Return the machine of a steward who has created a network."""
    machine = Machine(tmp_path, "desk")
    machine("init", str(machine.share), "--no-passphrase")
    return machine


@pytest.mark.integration
@pytest.mark.parametrize("ending", [("invite", "--cancel"), ("revoke",)])
def test_pool_is_shown_until_its_token_is_cancelled(kay: Machine, ending: tuple[str, ...]) -> None:
    invite = ("member", "invite", "ci", "--workers")
    kay(*invite, "0", code=2)
    assert parse_token(kay(*invite, "3").stdout).share == str(kay.share)
    kay(*invite, "5", code=2)
    kay("member", "revoke", "ci-w01234567abcd", code=2)
    [pool] = kay("status", "--json").json["pools"]
    assert (pool["size"], pool["workers"], pool["coordinator"]) == (3, [], "kay")
    kay("member", *ending, "ci")
    kay("tick")
    assert kay("status", "--json").json["pools"] == []
