"""The machines of the journeys, set up step by step without a scheduler."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.journeys.team import Account


@pytest.fixture
def laptop(tmp_path: Path) -> Iterator[Account]:
    """Yield the account of the steward kay, who has created a network."""
    with ExitStack() as cleanup:
        account = Account(tmp_path / "laptop", cleanup)
        account("init", str(tmp_path / "net"), "--no-passphrase", "--every", "never")
        yield account


@pytest.fixture
def server(laptop: Account, tmp_path: Path) -> Iterator[Account]:
    """Yield an account that has joined the squad dev as scout."""
    with ExitStack() as cleanup:
        account = Account(tmp_path / "server", cleanup)
        code = laptop("member", "invite", "scout", "--squad", "dev", "--json").json["code"]
        account("join", str(tmp_path / "net"), "--code", code, "--every", "never")
        for machine in (laptop, account):
            machine("tick")
        yield account
