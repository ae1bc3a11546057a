"""The village's own eyes: on a plain folder all is well, and whatever is amiss is found."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.drives.process_cluster import Village, play
from tests.support import homes
from tests.support.network import FIVE_PEERS

pytestmark = pytest.mark.slow


def _lost(village: Village) -> None:
    village.words.append((FIVE_PEERS[0], [FIVE_PEERS[1]], "never sent"))


def _doubled(village: Village) -> None:
    village.processed += 1


def _unexpected(village: Village) -> None:
    village.words.pop()


def _waiting(village: Village) -> None:
    village.finish(village.begin([(FIVE_PEERS[0], "send", FIVE_PEERS[1], "one more")]))


def _blamed(village: Village) -> None:
    peer = village.peer(FIVE_PEERS[0])
    with peer.home.transaction():
        homes.open_notice(peer, "frozen:somebody", "human", "a fork", "look", 0)
        homes.resolve_notice(peer, "frozen:somebody", 1)
    peer.home.close()


def test_it_sees_what_is_amiss(tmp_path: Path, tell: Callable[[str], None]) -> None:
    share = tmp_path / "share"
    share.mkdir()
    village = Village(tmp_path, [share])
    tell(play(village, rounds=1))
    words = list(village.words)
    done = village.processed
    assert done == sum(len(village.expected(name)) for name in FIVE_PEERS)
    for amiss in (_lost, _doubled, _unexpected, _waiting):
        amiss(village)
        with pytest.raises(AssertionError):
            village.check()
        village.words = list(words)
        village.processed = done
    village.words.append((FIVE_PEERS[0], [FIVE_PEERS[1]], "one more"))
    village.settle()
    village.check()
    _blamed(village)
    with pytest.raises(AssertionError):
        village.check()
