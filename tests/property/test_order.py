"""Property tests for active halts and for scope containment."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.governance.documents import Order, find_active_halts, is_in_scope, scope_contains
from soma_protocol.names import Address
from tests.support.strategies import addresses, clusters, members, order_sets, scopes


@pytest.mark.integration
@given(order_sets(), st.data())
def test_active_halts_are_independent_of_arrival_order(
    orders: dict[str, Order], data: st.DataObject
) -> None:
    """HALT-1."""
    shuffled = dict(data.draw(st.permutations(list(orders.items()))))
    assert find_active_halts(shuffled) == find_active_halts(orders)


@given(order_sets())
def test_halt_is_active_unless_lifted_by_resume_with_covering_scope(
    orders: dict[str, Order],
) -> None:
    """HALT-1."""
    expected = {
        digest
        for digest, halt in orders.items()
        if halt.order == "halt"
        and not any(
            resume.order == "resume"
            and digest in resume.lifts
            and scope_contains(resume.scope, halt.scope)
            for resume in orders.values()
        )
    }
    assert find_active_halts(orders).keys() == expected


@pytest.mark.integration
@given(order_sets(), order_sets())
def test_new_halt_lifts_nothing_and_new_resume_halts_nothing(
    known: dict[str, Order], new_orders: dict[str, Order]
) -> None:
    """HALT-1."""
    halts = {digest: order for digest, order in new_orders.items() if order.order == "halt"}
    resumes = {digest: order for digest, order in new_orders.items() if order.order == "resume"}
    before = find_active_halts(known).keys()
    new_halts = {f"a{digest[1:]}": halt for digest, halt in halts.items()}
    assert before <= find_active_halts(known | new_halts).keys()
    new_resumes = {f"b{digest[1:]}": resume for digest, resume in resumes.items()}
    assert find_active_halts(known | new_resumes).keys() <= before


@given(order_sets(), members)
def test_network_wide_resume_that_names_all_halts_of_a_peer_frees_that_peer(
    orders: dict[str, Order], address: str
) -> None:
    """HALT-3."""
    halts = {d: o for d, o in find_active_halts(orders).items() if is_in_scope(address, o.scope)}
    lifted = Order(
        network="0" * 64, order="resume", scope="*", salt="a" * 26, at=0, lifts=tuple(halts)
    )
    after = find_active_halts(orders | {"c" * 64: lifted})
    assert not [order for order in after.values() if is_in_scope(address, order.scope)]


@given(addresses, st.data())
def test_peer_is_in_halt_scope_of_every_region_that_encloses_its_cluster(
    address: str, data: st.DataObject
) -> None:
    """HALT-3."""
    name, _, cluster = address.partition("@")
    labels = cluster.split(".")
    region = ".".join(labels[data.draw(st.integers(0, len(labels) - 1)) :])
    assert is_in_scope(address, "*")
    assert is_in_scope(address, address)
    assert is_in_scope(address, region)
    assert not is_in_scope(address, f"{name}@{region}") or region == cluster
    assert not is_in_scope(address, f"x{region}")
    assert not is_in_scope(address, f"x.{region}") or region != cluster


@pytest.mark.integration
@given(addresses, clusters | addresses)
def test_halt_scope_matching_agrees_with_comparing_cluster_names_label_by_label(
    address: str, scope: str
) -> None:
    """HALT-3."""
    name, _, cluster = scope.rpartition("@")
    parsed = Address.parse(address)
    is_suffix = parsed.cluster.split(".")[-len(cluster.split(".")) :] == cluster.split(".")
    expected = is_suffix if not name else address == scope
    assert is_in_scope(address, scope) is expected


@given(scopes, scopes, members)
def test_halt_scope_contains_all_peers_of_its_subscopes(
    outer: str, inner: str, address: str
) -> None:
    """HALT-1: a resume therefore never frees a peer outside its scope."""
    if scope_contains(outer, inner) and is_in_scope(address, inner):
        assert is_in_scope(address, outer)


@given(scopes, scopes)
def test_two_halt_scopes_contain_each_other_exactly_when_they_are_equal(
    first: str, second: str
) -> None:
    """HALT-1."""
    assert scope_contains(first, first)
    assert (scope_contains(first, second) and scope_contains(second, first)) == (first == second)
