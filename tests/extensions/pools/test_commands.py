"""The commands that create and end a pool."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.pools.signing import parse_token
from tests.support.peer_cli import PeerCli


@pytest.mark.integration
@pytest.mark.parametrize("ending", [("invite", "--cancel"), ("revoke",)])
def test_pool_is_shown_until_its_token_is_cancelled(
    tmp_path: Path, ending: tuple[str, ...]
) -> None:
    kay = PeerCli(tmp_path, {"LOGNAME": "kay"})
    kay("init", str(kay.share), "--no-passphrase")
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
