"""The campaign in short: some hundred struck files in every run, others in every night's.

`python -m tests.fuzz --files 100000` is the long one (`make fuzz`).
"""

from __future__ import annotations

import pytest

from tests.fuzz.campaign import QUARANTINED, FuzzStats, run_case
from tests.fuzz.content_mutations import BYTE_MUTATIONS, JSON_MUTATIONS
from tests.fuzz.path_mutations import PATH_MUTATIONS
from tests.fuzz.signature_mutations import FORGERIES
from tests.fuzz.world import BASE_WORLD_COUNT, classify_path, make_world
from tests.support import homes
from tests.support.strategies import scaled_examples

SEEDS = scaled_examples(15)
KINDS = {
    "attachment",
    "delegation",
    "revocation",
    "part",
    "marker",
    "root",
    "charter",
    "roster",
    "order",
    "card",
    "heartbeat",
    "message",
    "feed",
    "mail",
    "receipt",
}


def test_nothing_that_was_struck_is_accepted_and_nothing_is_lost() -> None:
    """PAGE-15, AUTH-8, LAYOUT-2, LAYOUT-9, STREAM-3, TICK-3: whatever stands on the share.

    Every tick ends; no home believes, alarms or accuses; what broke a rule is in quarantine with
    it; and all messages arrive exactly once although nobody but the peers mends anything.
    """
    account = FuzzStats()
    for seed in range(SEEDS):
        run_case(seed, account)
    assert account.failures == []
    assert account.files > SEEDS * 20
    assert sum(found[QUARANTINED] for found in account.outcomes.values()) > account.files // 4


@pytest.mark.slow
def test_every_kind_of_file_is_struck_in_every_way() -> None:
    account = FuzzStats()
    for seed in range(1_000, 1_027):
        run_case(seed, account)
    done = {how for how in account.outcomes if not how.startswith("marker")}
    assert done == {*BYTE_MUTATIONS, *JSON_MUTATIONS, *FORGERIES, *PATH_MUTATIONS}
    assert KINDS - {"marker"} <= set(account.kinds)
    assert account.failures == []


@pytest.mark.slow
def test_the_network_has_every_kind_of_file() -> None:
    worlds = [make_world(number) for number in range(BASE_WORLD_COUNT)]
    for world in worlds:
        found = {classify_path(path) for path in world.network.list_files()}
        assert KINDS - {"message", "mail", "feed", "attachment"} <= found
    assert {classify_path(path) for world in worlds for path in world.genuine} >= KINDS


def test_what_peers_ask_decide_and_agree_on_is_among_what_is_struck() -> None:
    worlds = [make_world(number) for number in range(BASE_WORLD_COUNT)]
    kinds = {
        one.kind
        for world in worlds
        for peer in world.network.peers.values()
        for one in homes.list_written(peer)
    }
    assert {"request", "announcement", "proposal", "vote"} <= kinds
    types = {document.type for world in worlds for document in world.network.signing.archive}
    assert {f"soma/{word}/1" for word in ("decision", "delegation", "revocation")} <= types


def test_what_is_accepted_wrongly_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """The campaign can fail: with a reader that verifies nothing it soon does."""
    from soma_protocol.signing import Envelope

    monkeypatch.setattr(Envelope, "signed_by", lambda *_: True)
    account = FuzzStats()
    for seed in range(5_000, 5_010):
        if not account.failures:
            run_case(seed, account)
    assert account.failures
