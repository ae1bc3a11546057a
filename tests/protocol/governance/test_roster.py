"""The roster: member lookup, key states and consistency."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol import limits, wire
from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Member, MemberKey, Roster
from tests.support.samples import CORE, LIBRARIAN, ROSTER, STEWARD, STRANGER

ROTATED_MEMBER = Member(
    name="core",
    keys=(
        MemberKey(key=STRANGER.key, state="compromised"),
        MemberKey(key=LIBRARIAN.key, state="retired"),
        MemberKey(key=CORE.key),
    ),
)


def test_roster_lookup_finds_members_only_by_exact_name() -> None:
    """PAGE-11."""
    core = ROSTER.get_member("core")
    assert core is not None
    assert core.name == "core"
    assert ROSTER.get_member("Core") is None
    assert ROSTER.get_member("scout") is None


def test_roster_member_reports_state_of_each_listed_key_and_none_for_an_unlisted_key() -> None:
    """PAGE-11, PAGE-12."""
    assert ROTATED_MEMBER.get_key_state(CORE.key) == "active"
    assert ROTATED_MEMBER.get_key_state(LIBRARIAN.key) == "retired"
    assert ROTATED_MEMBER.get_key_state(STRANGER.key) == "compromised"
    assert ROTATED_MEMBER.get_key_state(STEWARD.key) is None


def test_member_without_active_key_is_inactive() -> None:
    """SEND-5."""
    assert ROTATED_MEMBER.active
    assert not replace(ROTATED_MEMBER, keys=ROTATED_MEMBER.keys[:2]).active
    assert not replace(ROTATED_MEMBER, keys=()).active


def make_member(name: str, *keys: str) -> Member:
    return Member(name=name, keys=tuple(MemberKey(key=key) for key in keys))


@pytest.mark.parametrize(
    ("members", "consistent"),
    [
        ((), True),
        ((make_member("a", CORE.key), make_member("b", STRANGER.key), make_member("c")), True),
        ((make_member("b", CORE.key), make_member("a", STRANGER.key)), False),
        ((make_member("a", CORE.key), make_member("a", STRANGER.key)), False),
        ((make_member("a", CORE.key), make_member("b", CORE.key)), False),
        ((make_member("a", CORE.key, CORE.key),), False),
    ],
)
def test_roster_with_unsorted_names_or_duplicate_names_or_keys_is_inconsistent(
    members: tuple[Member, ...], consistent: bool
) -> None:
    """AUTH-12."""
    assert (replace(ROSTER, members=members).find_inconsistency() is None) is consistent


def parse_with(**overrides: Any) -> Roster:
    return wire.validate(Roster, encode({**wire.dump(ROSTER), **overrides}), "AUTH-1")


@pytest.mark.parametrize(
    ("overrides", "rule"),
    [
        ({"cluster": "Lab"}, "AUTH-1"),
        ({"cluster": "lab.nul"}, "NAME-3"),
        ({"version": 0}, "AUTH-1"),
        ({"prev": ""}, "AUTH-1"),
        ({"members": {}}, "AUTH-1"),
        ({"members": [{"name": "core"}]}, "AUTH-1"),
        ({"members": [{"name": "all", "keys": []}]}, "NAME-4"),
        ({"members": [{"name": "prn", "keys": []}]}, "NAME-3"),
        ({"members": [{"name": "core", "keys": [{"key": CORE.key, "state": "new"}]}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": [CORE.key]}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": [], "reuse_count": -1}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": [], "reuse_count": True}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": [], "roles": ["r"] * 17}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": [{"key": CORE.key}] * 17}]}, "AUTH-1"),
        ({"members": [{"name": "core", "keys": []}] * (limits.members_max + 1)}, "AUTH-1"),
    ],
    ids=lambda value: repr(value)[:60],
)
def test_roster_with_malformed_field_or_reserved_name_is_rejected(
    overrides: dict[str, Any], rule: str
) -> None:
    """AUTH-1."""
    with pytest.raises(RuleError) as caught:
        parse_with(**overrides)
    assert caught.value.rule == rule


def test_omitted_optional_roster_fields_get_defaults() -> None:
    """AUTH-1."""
    (core,) = parse_with(members=[{"name": "core", "keys": [{"key": CORE.key}]}]).members
    assert (core.roles, core.reuse_count, core.keys[0].state) == ((), 0, "active")
