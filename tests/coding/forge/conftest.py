"""One Gitea server for the tests of this package."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.forge.gitea import GiteaServer, run_gitea


@pytest.fixture(scope="package")
def gitea(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GiteaServer]:
    """Yield a server whose lists have three entries on a page."""
    with run_gitea(tmp_path_factory.mktemp("gitea"), page_size=3) as server:
        yield server
