"""Property tests: name validation agrees with the patterns published in the JSON Schema."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import limits
from soma_protocol.names import (
    Address,
    address_pattern,
    check_cluster,
    check_name,
    cluster_pattern,
    name_pattern,
)
from tests.support.strategies import capture_rule_error, clusters, name_like, names, texts


@given(name_like | texts)
def test_peer_name_check_agrees_with_pattern_and_length_limit(text: str) -> None:
    """NAME-1, NAME-2: reserved names match the pattern but are rejected by other rules."""
    parsed, rule = capture_rule_error(lambda: check_name(text))
    well_formed = re.fullmatch(name_pattern, text) and len(text) <= limits.name_chars_max
    assert (rule in (None, "NAME-3", "NAME-4")) == bool(well_formed)
    assert parsed == (text if rule is None else None)


@given(st.lists(name_like, max_size=4).map(".".join) | texts)
def test_accepted_cluster_name_matches_pattern_and_length_limit(text: str) -> None:
    """NAME-5."""
    parsed, rule = capture_rule_error(lambda: check_cluster(text))
    if rule is None:
        assert parsed == text
        assert re.fullmatch(cluster_pattern, text)
        assert len(text) <= limits.cluster_chars_max


@given(st.tuples(name_like, name_like).map("@".join) | texts)
def test_accepted_address_round_trips_and_matches_pattern(text: str) -> None:
    """NAME-6."""
    parsed, rule = capture_rule_error(lambda: Address.parse(text))
    if parsed is None:
        assert rule is not None
    else:
        assert str(parsed) == text
        assert re.fullmatch(address_pattern, text)
        assert len(text) <= limits.address_chars_max


@given(names, clusters)
def test_valid_peer_address_is_accepted(name: str, cluster: str) -> None:
    """NAME-6."""
    assert Address.parse(f"{name}@{cluster}") == Address(name, cluster)
