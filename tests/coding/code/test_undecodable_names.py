"""A file name that is not Unicode does not prevent a result."""

from __future__ import annotations

import pytest

from tests.support.tasks.git_repositories import RepositoryPeer, shop

__all__ = ["shop"]


@pytest.mark.integration
def test_file_name_that_is_not_unicode_does_not_rerun_a_task(shop: RepositoryPeer) -> None:
    task = shop.add_task(check="")
    shop.run_until_idle('name=$(printf \'caf\\351\'); touch "$name"; echo "made $name"')
    task = shop.reload(task)
    assert (task.state, task.attempt) == ("done", 1), task.reason
