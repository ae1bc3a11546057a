"""Boundary cases for peer names, clusters and addresses."""

from __future__ import annotations

import pytest

from soma_protocol.errors import RuleError
from soma_protocol.names import Address, are_confusable, check_cluster, check_name


@pytest.mark.parametrize(
    "text", ["a", "7", "core", "a-b", "a--b", "0-0", "a" * 32, "con1", "com", "com10", "alls", "nu"]
)
def test_valid_peer_name_is_accepted(text: str) -> None:
    """NAME-1 to NAME-4."""
    assert check_name(text) == text


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("", "NAME-1"),
        ("a" * 33, "NAME-1"),
        ("Core", "NAME-1"),
        ("a.b", "NAME-1"),
        ("a_b", "NAME-1"),
        ("a/b", "NAME-1"),
        ("..", "NAME-1"),
        ("a b", "NAME-1"),
        ("core\n", "NAME-1"),
        ("kö", "NAME-1"),
        ("\u0660", "NAME-1"),  # a non-ASCII digit
        ("a\x00", "NAME-1"),
        ("-", "NAME-2"),
        ("-a", "NAME-2"),
        ("a-", "NAME-2"),
        ("con", "NAME-3"),
        ("prn", "NAME-3"),
        ("aux", "NAME-3"),
        ("nul", "NAME-3"),
        *((f"{port}{digit}", "NAME-3") for port in ("com", "lpt") for digit in range(10)),
        ("all", "NAME-4"),
        ("feed", "NAME-4"),
        ("mail", "NAME-4"),
        ("relay", "NAME-4"),
    ],
)
def test_invalid_peer_name_is_rejected_alone_and_in_address(text: str, rule: str) -> None:
    """NAME-1 to NAME-4."""
    for call in (lambda: check_name(text), lambda: Address.parse(f"{text}@lab")):
        with pytest.raises(RuleError) as caught:
            call()
        assert caught.value.rule == rule
        assert str(caught.value).isprintable()


@pytest.mark.parametrize("text", ["", "Lab", "-lab", "con", "all", "a" * 33, "la/b"])
def test_cluster_name_is_rejected_if_any_dot_separated_label_is_invalid(text: str) -> None:
    """NAME-5."""
    for cluster in (text, f"{text}.eu", f"lab.{text}.eu", f"lab.{text}"):
        with pytest.raises(RuleError, match=r"NAME-[1-4]"):
            check_cluster(cluster)


def test_valid_cluster_name_of_up_to_100_characters_is_accepted() -> None:
    """NAME-5."""
    for text in ("lab", "lab.eu", "lab.eu.acme", "1.2.3", ".".join(["a" * 32, "b" * 32, "c" * 32])):
        assert check_cluster(text) == text
    longest = ".".join(["a" * 32, "b" * 32, "c" * 32, "d"])
    assert len(longest) == 100
    assert check_cluster(longest) == longest


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        (".".join(["a" * 32, "b" * 32, "c" * 32, "de"]), "NAME-5"),
        ("a" * 10_000, "NAME-5"),
        ("", "NAME-1"),
        (".", "NAME-1"),
        ("lab.", "NAME-1"),
        (".eu", "NAME-1"),
        ("lab..eu", "NAME-1"),
        ("a" * 33, "NAME-1"),
        ("con.eu", "NAME-3"),  # Windows reserves device names with any extension.
    ],
)
def test_overlong_or_malformed_cluster_name_is_rejected(text: str, rule: str) -> None:
    """NAME-5."""
    with pytest.raises(RuleError) as caught:
        check_cluster(text)
    assert caught.value.rule == rule
    assert len(str(caught.value)) < 150


def test_peer_address_is_unchanged_after_parsing_and_formatting() -> None:
    """NAME-6."""
    address = Address.parse("core@lab.eu")
    assert address == Address("core", "lab.eu")
    assert str(address) == "core@lab.eu"


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("core", "NAME-6"),
        ("", "NAME-6"),
        ("@", "NAME-1"),
        ("core@", "NAME-1"),
        ("@lab", "NAME-1"),
        ("core@lab@eu", "NAME-1"),
        ("all@lab", "NAME-4"),
    ],
)
def test_malformed_peer_address_is_rejected(text: str, rule: str) -> None:
    """NAME-6."""
    with pytest.raises(RuleError) as caught:
        Address.parse(text)
    assert caught.value.rule == rule


def test_peer_names_that_look_alike_are_detected_as_confusable() -> None:

    alike = [("core", "c0re"), ("lab-1", "labl"), ("warden", "vvarden"), ("corner", "comer")]
    assert all(are_confusable(name, other) and are_confusable(other, name) for name, other in alike)
    for name, other in (("core", "core"), ("core", "score"), ("node-1", "node-2")):
        assert not are_confusable(name, other)
