"""Read a home's ballots, besides the core's data."""

from __future__ import annotations

from tests.support.homes import *  # noqa: F403
from tests.support.homes._base import HomeOwner, _get_home


def list_ballot_ids(owner: HomeOwner) -> list[str]:
    """Return the item id of every stored ballot."""
    return [item for (item,) in _get_home(owner).db.read("SELECT item FROM team_ballot")]
