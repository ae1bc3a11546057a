"""A short fuzz campaign of a few hundred mutated files; nightly runs use more seeds.

The long version is `python -m tests.fuzz --files 100000` (`make fuzz`).
"""

from __future__ import annotations

import pytest

from soma_protocol.signing import Envelope
from tests.fuzz.campaign import QUARANTINED, FuzzStats, run_case
from tests.fuzz.ciphertext_mutations import CIPHERTEXT_MUTATIONS
from tests.fuzz.content_mutations import BYTE_MUTATIONS, JSON_MUTATIONS
from tests.fuzz.key_documents import KEY_MUTATIONS, run_key_case
from tests.fuzz.path_mutations import PATH_MUTATIONS
from tests.fuzz.signature_mutations import FORGERIES
from tests.fuzz.stewards import ACTIVITIES
from tests.fuzz.world import BASE_WORLD_COUNT, classify_path, make_world
from tests.support import homes
from tests.support.strategies import scaled_examples

pytestmark = pytest.mark.integration

SEEDS = scaled_examples(15)
KINDS = {
    "attachment",
    "delegation",
    "revocation",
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


def test_mutated_files_are_never_accepted_and_no_message_is_lost() -> None:
    """Every tick completes without a false alarm or accusation, and invalid files are quarantined.

    All messages arrive exactly once, although only the peers repair anything.

    See PAGE-15, AUTH-7, LAYOUT-1, LAYOUT-9, STREAM-6, TICK-2.
    """
    stats = FuzzStats()
    for seed in range(SEEDS):
        run_case(seed, stats)
    assert stats.failures == []
    assert stats.files > SEEDS * 20
    assert sum(counts[QUARANTINED] for counts in stats.outcomes.values()) > stats.files // 4


@pytest.mark.slow
def test_fuzzer_applies_every_mutation_and_hits_every_file_kind() -> None:
    stats = FuzzStats()
    for seed in range(1_000, 1_027):
        run_case(seed, stats)
    applied = {mutation for mutation in stats.outcomes if not mutation.startswith("marker")}
    assert applied == {
        *BYTE_MUTATIONS,
        *JSON_MUTATIONS,
        *FORGERIES,
        *PATH_MUTATIONS,
        *CIPHERTEXT_MUTATIONS,
        *KEY_MUTATIONS,
    }
    assert KINDS - {"marker"} <= set(stats.kinds)
    assert stats.failures == []


@pytest.mark.slow
def test_fuzzed_network_contains_every_kind_of_file() -> None:
    worlds = [make_world(number) for number in range(BASE_WORLD_COUNT)]
    for world in worlds:
        kinds = {classify_path(path) for path in world.network.list_files()}
        assert KINDS - {"message", "mail", "feed", "attachment"} <= kinds
    assert {classify_path(path) for world in worlds for path in world.genuine} >= KINDS


def test_fuzzed_network_contains_requests_decisions_and_votes() -> None:
    worlds = [make_world(number) for number in range(BASE_WORLD_COUNT)]
    kinds = {
        item.kind
        for world in worlds
        for peer in world.network.peers.values()
        for item in homes.list_written(peer)
    }
    assert {"request", "note"}.union(*(each.KINDS for each in ACTIVITIES)) <= kinds
    types = {document.type for world in worlds for document in world.network.signing.archive}
    assert {f"soma/{name}/1" for name in ("decision", "delegation", "revocation")} <= types


def test_fuzzer_reports_failure_when_signature_verification_is_disabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    monkeypatch.setattr(Envelope, "is_signed_by", lambda *_: True)
    stats = FuzzStats()
    for seed in range(5_000, 5_010):
        if not stats.failures:
            run_case(seed, stats)
    assert stats.failures


def test_fuzzer_reports_failure_when_join_requests_are_not_verified(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Envelope, "all_signatures_valid", lambda *_: True)
    seeds = range(len(KEY_MUTATIONS) - 1, 200, len(KEY_MUTATIONS))
    with pytest.raises(AssertionError, match="forged request"):
        list(map(run_key_case, seeds))
