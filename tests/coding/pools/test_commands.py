"""The commands that create and end a pool."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.trust.governance.ticket_codes import parse_code
from tests.support.peer_cli import PeerCli


@pytest.mark.integration
def test_pool_is_shown_until_its_token_is_cancelled(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path, {"LOGNAME": "kay"})
    kay("init", str(kay.share), "--no-passphrase")
    invite = ("member", "invite", "ci", "--workers")
    kay(*invite, "0", code=2)
    token = kay(*invite, "3").stdout.strip()
    assert parse_code(token).share == str(kay.share)
    kay("member", "invite", "ci", code=2)
    assert "for a pool" in kay("join", str(kay.share), "--code", token, code=2).stderr
    kay(*invite, "5", code=2)
    kay("member", "revoke", "ci-w01234567abcd", code=2)
    [pool] = kay("status", "--json").json["pools"]
    assert (pool["size"], pool["workers"], pool["coordinator"]) == (3, [], "kay")
    kay("member", "revoke", "ci")
    kay("tick")
    assert kay("status", "--json").json["pools"] == []
