"""The fixtures for tests of the real sandbox."""

import os
from collections.abc import Iterator

import pytest

from tests.engines.sandbox.conftest import account, unconfined
from tests.engines.sandbox.support import (
    user_home,
)
from tests.support.peer_cli import PeerCli
from tests.support.tasks.checks import CheckedRepository

__all__ = ["account", "unconfined"]


@pytest.fixture
def project(account: PeerCli, monkeypatch: pytest.MonkeyPatch) -> Iterator[CheckedRepository]:
    for name in ("HOME", "PATH", "PEER_MEMORY_INJECT", "PEER_WORK_SANDBOX"):
        monkeypatch.setenv(name, account.env[name])
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_", "XDG_"))]:
        monkeypatch.delenv(name)
    repository = CheckedRepository(account, user_home(account) / "my shop")
    yield repository
    repository.peer.home.close()
