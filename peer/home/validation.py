"""Validate user input, such as texts, topics and durations, before anything is opened.

Every function raises `UsageError` (exit code 2) with a message that describes the valid form.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from peer.home.secret_formats import locate_formats
from peer.home.text import UNITS_MS
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.names import check_name, check_scope

MAX_TIMEOUT_S = 30 * 86_400
MAX_DURATION_DAYS = 365
DIMENSIONS = ("pillar", "department")  # Users write these topics as `pillar:NAME`.

_WORD = r"[a-z0-9][a-z0-9._/-]*"


@contextmanager
def blame_field(field: str) -> Iterator[None]:
    """Attribute the invalid input or unknown name that a block reports to a parameter or field."""
    try:
        yield
    except (UsageError, NotFoundError) as error:
        error.field = error.field or field
        raise


def validate_text(text: str) -> str:
    """Return a message text, or raise UsageError if it is empty, too long or not UTF-8."""
    check_utf8(text, "the text")
    if not text.strip():
        raise UsageError("the text is empty; provide some text")
    if len(text) > limits.text_chars_max or len(text.encode()) > limits.item_bytes_max:
        raise UsageError(
            f"the text is too long ({len(text)} characters, {len(text.encode())} bytes; the "
            f"limits are {limits.text_chars_max} and {limits.item_bytes_max}); send it in parts"
        )
    return text


def validate_name(name: str, noun: str) -> None:
    """Raise UsageError unless a name is valid. `noun` is its bearer, such as "peer" or "squad"."""
    try:
        check_name(name)
    except RuleError as error:
        raise UsageError(f"invalid {noun} name {name!r}: {error.reason}") from error


def parse_label(text: str) -> str:
    """Convert a label such as `pillar:Memory` to its stored form. Other text is unchanged."""
    dimension, _, value = text.lower().partition(":")
    return f"{dimension}/{value}" if dimension in DIMENSIONS and value else text


@blame_field("topics")
def validate_topics(topics: Iterable[str]) -> tuple[str, ...]:
    """Return the topics without duplicates, or raise UsageError if they are invalid or too many.

    A single string counts as one topic. Labels are topics too, and `pillar:NAME` and
    `department:NAME` are returned in their stored form.
    """
    given = [topics] if isinstance(topics, str) else topics
    distinct = tuple(dict.fromkeys(map(parse_label, given)))
    for topic in distinct:
        if len(topic) > limits.word_chars_max or not re.fullmatch(_WORD, topic):
            shown = "[secret]" if any(locate_formats(topic)) else topic[:80]
            raise UsageError(
                f"invalid topic {shown!r}; use up to {limits.word_chars_max} "
                "characters from a-z, 0-9 and . _ / -, starting with a letter or digit"
            )
    if len(distinct) > limits.topics_max:
        raise UsageError(f"too many topics ({len(distinct)}); give at most {limits.topics_max}")
    return distinct


def convert_to_topic(name: str) -> str:
    """Return the valid topic that is closest to a name, or "" if it has no usable character."""
    if re.fullmatch(_WORD, name):
        return name[: limits.word_chars_max]
    topic = re.sub(r"[^a-z0-9._/-]+", "-", name.lower().replace(":", "/"))
    return topic.strip("._/-")[: limits.word_chars_max]


def validate_goal_id(text: str, noun: str = "goal") -> str:
    """Return the id of a charter's goal or value, or raise UsageError if it is malformed."""
    if len(text) > limits.word_chars_max or not re.fullmatch(_WORD, text):
        raise UsageError(
            f"invalid {noun} id {text[:80]!r}; use up to {limits.word_chars_max} characters from "
            "a-z, 0-9 and . _ / -, starting with a letter or digit"
        )
    return text


@blame_field("confidence")
def to_permille(confidence: float) -> int:
    """Convert a probability from 0 to 1 to thousandths, or raise UsageError if out of range."""
    if not 0 <= confidence <= 1:  # NaN fails this test too.
        raise UsageError(f"confidence must be a number from 0 to 1, not {confidence:g}")
    return round(confidence * 1000)


def validate_timeout(timeout_s: float) -> float:
    """Return a timeout in seconds, or raise UsageError if it is negative or over 30 days."""
    if not 0 <= timeout_s <= MAX_TIMEOUT_S:  # NaN fails this test too.
        raise UsageError(
            f"the timeout must be from 0 to {MAX_TIMEOUT_S} seconds, not {timeout_s:g}"
        )
    return timeout_s


def parse_duration_ms(text: str, label: str) -> int:
    """Parse a duration such as `30d`, `12h`, `90m` or `90min` into milliseconds.

    Raises:
        UsageError: The text is malformed, or is not between one minute and 365 days. The message
            calls the value `label`.
    """
    match = re.fullmatch(r"([0-9]{1,6})(d|h|m|min)", text.strip().lower())
    duration_ms = int(match[1]) * UNITS_MS[match[2][0]] if match else 0
    if not UNITS_MS["m"] <= duration_ms <= MAX_DURATION_DAYS * UNITS_MS["d"]:
        raise UsageError(
            f"{label} has the invalid duration {text[:80]!r}; use a value such as 30d, 12h or "
            f"90m, at most {MAX_DURATION_DAYS}d"
        )
    return duration_ms


def check_utf8(text: str, label: str) -> None:
    """Raise UsageError, naming the text as `label`, if it cannot be encoded as UTF-8."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise UsageError(
            f"{label} is not valid UTF-8; convert it first, e.g. with iconv"
        ) from error


def format_label(label: str) -> str:
    """Convert a stored label to the form that users write."""
    dimension, _, value = label.partition("/")
    return f"{dimension}:{value}" if dimension in DIMENSIONS and value else label


def select_dimension(labels: Iterable[str], dimension: str) -> list[str]:
    """Return the stored labels that belong to a dimension."""
    return [label for label in labels if label.startswith(f"{dimension}/")]


def parse_scope(text: str) -> str:
    """Validate a region, cluster or peer address; `*.eu` is shorthand for the region `eu`."""
    scope = text.removeprefix("*.")
    try:
        return check_scope(scope)
    except RuleError as error:
        raise UsageError(f"invalid scope {text[:80]!r}: {error.reason}") from error
