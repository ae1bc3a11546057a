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
def server(laptop: Account, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Account]:
    """Yield an account that has joined as scout, with the parameter's option or in a squad."""
    option = getattr(request, "param", "--squad=dev")
    with ExitStack() as cleanup:
        account = Account(tmp_path / "server", cleanup)
        code = laptop("member", "invite", "scout", option, "--json").json["code"]
        account("join", str(tmp_path / "net"), "--code", code, "--every", "never")
        for machine in (laptop, account):
            machine("tick")
        yield account
