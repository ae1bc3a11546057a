"""Validation of peer names, cluster names and full addresses such as `core@lab.eu`.

Names are used in file and folder names, so they must be distinct and unreserved on every file
system: lower case, no dots, and no Windows device names. A cluster name consists of labels joined
by dots, most specific first, and each label follows the rules for names.

The checks raise `RuleError` (NAME-1 to NAME-6), which commands report as usage errors.
"""

from __future__ import annotations

from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.records import record

# These patterns are for the JSON Schemas. Only `check_name` rejects reserved names (NAME-3,
# NAME-4).
name_pattern = "[a-z0-9]([a-z0-9-]*[a-z0-9])?"
cluster_pattern = rf"{name_pattern}(\.{name_pattern})*"
address_pattern = f"{name_pattern}@{cluster_pattern}"
session_pattern = "[a-z0-9][a-z0-9._-]*"
engine_pattern = r"[a-z0-9][a-z0-9_-]*"
# A model's name becomes an argument of a program, so it can be neither an option nor a file's path.
model_pattern = r"[A-Za-z0-9]+(?:[._:/@+-][A-Za-z0-9]+)*(?:\[[A-Za-z0-9]+\])?"
repository_pattern = "[A-Za-z0-9][A-Za-z0-9._-]*"

_NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789-")
_WINDOWS_DEVICE_NAMES = frozenset(
    ["con", "prn", "aux", "nul"]
    + [f"{port}{digit}" for port in ("com", "lpt") for digit in range(10)]
)
_RESERVED_NAMES = frozenset(("all", "feed", "mail", "relay"))
_CONFUSABLE_CHARACTERS = str.maketrans("01i258", "ollzsb", "-")


def check_name(text: str) -> str:
    """Return a peer name or cluster label unchanged, or raise RuleError if it is invalid."""
    if not 1 <= len(text) <= limits.name_chars_max or not _NAME_CHARACTERS.issuperset(text):
        max_chars = limits.name_chars_max
        raise RuleError(
            "NAME-1",
            f"name {_quote_safely(text)} must have 1 to {max_chars} characters from a-z, 0-9 and -",
        )
    if text[0] == "-" or text[-1] == "-":
        raise RuleError(
            "NAME-2", f"name {_quote_safely(text)} must start and end with a letter or digit"
        )
    if text in _WINDOWS_DEVICE_NAMES:
        raise RuleError(
            "NAME-3", f"name {_quote_safely(text)} is reserved as a device name on Windows"
        )
    if text in _RESERVED_NAMES:
        raise RuleError("NAME-4", f"name {_quote_safely(text)} is reserved by the protocol")
    return text


def are_confusable(first: str, second: str) -> bool:
    """Return whether two different names look alike, such as `c0re` and `core`."""
    return first != second and _normalize_confusables(first) == _normalize_confusables(second)


def _normalize_confusables(name: str) -> str:
    return name.translate(_CONFUSABLE_CHARACTERS).replace("rn", "m").replace("vv", "w")


def check_cluster(text: str) -> str:
    """Return a cluster name such as `lab.eu.acme` unchanged, or raise RuleError if invalid."""
    if len(text) > limits.cluster_chars_max:
        max_chars = limits.cluster_chars_max
        raise RuleError(
            "NAME-5", f"cluster {_quote_safely(text)} is longer than {max_chars} characters"
        )
    for label in text.split("."):
        check_name(label)
    return text


def describe_scope(scope: str) -> str:
    """Format a scope (the peers that a document covers), showing `*` as "the whole network"."""
    return "the whole network" if scope == "*" else scope


def check_scope(text: str) -> str:
    """Return a scope (`*`, region, cluster or address) unchanged, or raise RuleError."""
    if "@" in text:
        return str(Address.parse(text))
    return text if text == "*" else check_cluster(text)


@record
class Address:
    """A peer's full address, `name@cluster`. Only `parse` validates it, not the constructor."""

    name: str
    cluster: str

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse `name@cluster`, or raise RuleError if it is invalid."""
        name, separator, cluster = text.partition("@")
        if not separator:
            raise RuleError(
                "NAME-6", f"address {_quote_safely(text)} is not of the form name@cluster"
            )
        return cls(check_name(name), check_cluster(cluster))

    def __str__(self) -> str:
        return f"{self.name}@{self.cluster}"


def to_short_name(address: str, cluster: str) -> str:
    """Strip `@cluster` from an address in that cluster; return other addresses unchanged."""
    return address.removesuffix(f"@{cluster}")


def to_full_address(name: str, cluster: str) -> str:
    """Append `@cluster` to a short name; return a full address unchanged."""
    return name if "@" in name else f"{name}@{cluster}"


def _quote_safely(text: str) -> str:
    """Quote untrusted text for an error message, shortened and with non-ASCII escaped."""
    return ascii(text if len(text) <= 40 else text[:40] + "…")


def get_worker_pool(address: str) -> str:
    """Return the pool in a worker's name or full address, or "" for any other peer.

    No signed roster may list such a name (POOL-1), so the answer outlives the worker's lease.
    """
    pool, _, suffix = address.partition("@")[0].rpartition("-w")
    return pool if len(suffix) == 12 and not suffix.strip("0123456789abcdef") else ""
