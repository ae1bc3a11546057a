"""A peer names the machine to upgrade."""

from __future__ import annotations

import pytest

from peer.home import version
from peer.service.tick.phases import run_tick
from tests.support.network import make_network


@pytest.mark.parametrize(
    ("software", "outdated"),
    [
        ("soma-network 0.4.0", "scout"),
        ("soma-network 0.10.0", "core"),
        (f"{version.NAME}1", ""),
        ("other 9.0.0", ""),
    ],
)
def test_tick_names_the_machine_with_the_lower_version(software: str, outdated: str) -> None:
    """FORMAT-31."""
    peers = make_network("core", "scout").peers
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(version, "NAME", software)
        run_tick(peers["scout"])
    remedies = "".join(line.partition(";")[2] for line in run_tick(peers["core"]).problems)
    assert "".join(name for name in peers if name in remedies) == outdated
