"""Scopes, and the effect of halt and resume orders."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol.governance.documents import (
    Order,
    describe_halts,
    find_active_halts,
    is_in_scope,
    scope_contains,
)
from tests.support.samples import AT, NETWORK, SALT


def make_order(kind: str, scope: str = "lab.eu", *lifts: str) -> Order:
    fields: dict[str, Any] = {"order": kind}
    return Order(network=NETWORK, scope=scope, salt=SALT, at=AT, lifts=lifts, **fields)


def get_active_halt_ids(**orders: Order) -> set[str]:
    return set(find_active_halts(orders))


@pytest.mark.parametrize(
    ("scope", "inside"),
    [
        ("*", True),
        ("core@lab.eu.acme", True),
        ("lab.eu.acme", True),
        ("eu.acme", True),
        ("acme", True),
        ("me", False),
        ("u.acme", False),
        ("lab", False),
        ("lab.eu", False),
        ("core", False),
        ("lab.eu.acme.org", False),
        ("core@eu.acme", False),
        ("scout@lab.eu.acme", False),
        ("core@lab.eu.acme.org", False),
    ],
)
def test_halt_scope_matches_only_whole_cluster_labels_and_peer_names(
    scope: str, inside: bool
) -> None:
    """HALT-3."""
    assert is_in_scope("core@lab.eu.acme", scope) is inside


@pytest.mark.parametrize(
    ("outer", "inner", "inside"),
    [
        ("*", "*", True),
        ("*", "eu", True),
        ("*", "core@lab.eu", True),
        ("eu", "*", False),
        ("eu", "eu", True),
        ("eu", "lab.eu", True),
        ("lab.eu", "eu", False),
        ("eu", "core@lab.eu", True),
        ("us", "core@lab.eu", False),
        ("u", "lab.eu", False),
        ("core@lab.eu", "core@lab.eu", True),
        ("core@lab.eu", "scout@lab.eu", False),
        ("core@lab.eu", "*", False),
        ("core@eu", "core@lab.eu", False),
        ("core@lab.eu", "lab.eu", False),
        ("x@lab.eu", "lab.eu", False),
        ("any@eu", "eu", False),
    ],
)
def test_halt_scope_contains_only_equal_or_narrower_scopes(
    outer: str, inner: str, inside: bool
) -> None:
    """HALT-1."""
    assert scope_contains(outer, inner) is inside


def test_halt_stays_active_until_a_resume_names_it() -> None:
    """HALT-1."""
    halt = make_order("halt")
    assert get_active_halt_ids(h=halt) == {"h"}
    assert get_active_halt_ids(h=halt, r=make_order("resume", "lab.eu", "h")) == set()
    assert get_active_halt_ids(h=halt, r=make_order("resume", "lab.eu", "other")) == {"h"}
    assert get_active_halt_ids(h=halt, r=make_order("resume", "lab.eu")) == {"h"}
    assert get_active_halt_ids(r=make_order("resume", "lab.eu", "h")) == set()


@pytest.mark.parametrize(
    ("scope", "lifted"),
    [("*", True), ("lab.eu", True), ("eu", True), ("core@lab.eu", False), ("lab", False)],
)
def test_resume_lifts_only_halts_within_its_scope(scope: str, lifted: bool) -> None:
    """HALT-1."""
    assert get_active_halt_ids(h=make_order("halt"), r=make_order("resume", scope, "h")) == (
        set() if lifted else {"h"}
    )


def test_old_resume_does_not_lift_new_halt() -> None:
    """HALT-1."""
    orders = {"a": make_order("halt"), "r": make_order("resume", "*", "a"), "b": make_order("halt")}
    assert get_active_halt_ids(**orders) == {"b"}


def test_halt_cannot_lift_another_halt_and_resume_cannot_undo_another_resume() -> None:
    """HALT-1."""
    assert get_active_halt_ids(h=make_order("halt"), other=make_order("halt", "*", "h")) == {
        "h",
        "other",
    }
    lifted = {
        "h": make_order("halt"),
        "r": make_order("resume", "*", "h"),
        "s": make_order("resume", "*", "r"),
    }
    assert get_active_halt_ids(**lifted) == set()


def test_halt_description_gives_scope_and_reason() -> None:
    """HALT-1."""
    with_reason = replace(make_order("halt", "core@lab.eu"), reason="its disk is full")
    assert describe_halts([make_order("halt", "*"), with_reason]) == [
        "the whole network",
        "core@lab.eu (its disk is full)",
    ]
