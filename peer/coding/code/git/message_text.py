"""Parse, clean and format the text of commit messages, without running git.

A message is prose followed by one block of trailers, of which `Peer-Task` is the last. Text from an
agent or another peer passes through `clean_proposal`, because some phrases act on the user's
behalf: they certify a change, close an issue or turn off CI. Such a phrase stays only if the user
wrote it in the task.
"""

from __future__ import annotations

import re
import textwrap
import unicodedata
from collections.abc import Iterable
from typing import NamedTuple

from peer.coding.tasks.git.message_text import (
    MAX_MESSAGE_BYTES,
    TRAILER,
    limit_proposal,
    remove_invisible,
)
from peer.home.secrets import mask_secrets

_COLUMNS = 72
_WRAPPED_COLUMNS = 80
_MAX_SUBJECT_CHARS = 100  # The limit of commitlint's conventional rules.
_MAX_TRAILERS = 20
_MAX_TRAILER_CHARS = 300
_MAX_CLEANING_PASSES = 6
# Git ignores everything after a divider or a scissors line, including the trailers.
_DIVIDER = re.compile(r"\s*(?:---+(?:\s|$)|\W{0,3}--+ ?(?:>8|8<) ?--)")
_TASK_LINE = re.compile(rf"^[ \t]*{TRAILER}[ \t]*:.*\n?", re.IGNORECASE | re.MULTILINE)
_TASK_KEY = re.compile(rf"({TRAILER})[ \t:]*:", re.IGNORECASE)
_TRAILER = re.compile(r"[A-Za-z][A-Za-z0-9-]*: +\S")
# Unlike a sentence such as "Note: keep the API", these cannot be prose.
_CERTAIN_TRAILER = re.compile(
    r"(?i:\w+-[\w-]+|bug|cc|closes|fixes|issue|link|refs|resolves|ticket): |\w+: +\S+(?<!\.)$"
)
_ATTESTATION = re.compile(
    r"(?:[\w-]+-by|(?:signed.off|co.authored|reviewed|acked|approved).by|cc|change-id"
    r"|reviewed-on|depends-on|release-as|skip-checks|peer.task"
    r"|review(?:ers?|ed)|approv(?:ers?|ed|als?)|(?:co.?)?authors?|sign(?:ed)?.?off|dco|cla)\s*:"
    r"|[\w-]+\s*:[^<>]*<[^<>@]+@[^<>]+>$",
    re.IGNORECASE,
)
# A forge's bots obey such a line in the description of the user's pull request.
BOT_COMMAND = re.compile(r"(?i)\s*/(?:approve|lgtm|merge|ok-to-test|override|close)(?!\S)")
_AGENT_TRAILER = re.compile(r"(?i)(?:refs|see-also|changelog|breaking-change|fixes|closes): ")
_CI_NAME = r"(?:ci|cd|actions|azp|azure-?pipelines|travis|appveyor|netlify|builds?|checks?|tests?)"
_SKIP_CI = re.compile(
    rf"(?i) ?(\[(?:(?:skip|no)[\s_-]*{_CI_NAME}|{_CI_NAME}[\s_-]*skip)\]|\*\*\*NO_CI\*\*\*)"
)
_ISSUE = r"(?:[\w./-]{0,200}[#!]|GH-|https?://\S{1,200}/(?:issues|pulls?|work_items)/)\d+"
# The keywords that close or reopen an issue on GitHub, Gitea or GitLab, which also accepts a list.
_CLOSING = re.compile(
    r"(?i)(?<![a-z0-9])(?:(?:clos|resolv)(?:e[sd]?|ing)|fix(?:e[sd]|ing)?"
    r"|(?:implement|reopen)(?:s|ed|ing)?)"
    rf"(?![a-z0-9])((?>[\s:,*_\[]*(?:and\s+)?(?:issues?\s+)?{_ISSUE})+)"
)
_SUBJECT_MARKUP = re.compile(r"\A(?:(?:fixup!|squash!|amend!|#+)\s+)+")
_PATCH_START = re.compile(r"(?<=\n)(?=diff -|Index: )")  # `git am` would apply the rest as a patch.


class Message(NamedTuple):
    """A commit message: its subject and body as `prose`, and its trailers except `Peer-Task`."""

    prose: str
    trailers: tuple[str, ...] = ()

    def add_trailers(self, trailers: Iterable[str]) -> Message:
        """Return the message with further trailers, and without duplicates."""
        unique: dict[str, str] = {}
        for trailer in (*self.trailers, *trailers):
            unique.setdefault(" ".join(trailer.casefold().split()), trailer)
        return Message(self.prose, tuple(unique.values()))

    def format(self, task_id: str = "") -> str:
        """Return the message's text. With `task_id`, its last trailer names that task."""
        trailers = [*self.trailers, f"{TRAILER}: {task_id}"] if task_id else self.trailers
        return "\n\n".join([self.prose, "\n".join(trailers)]).strip()


def parse_message(text: str) -> Message:
    """Parse a message from the user or a hook, and gather its trailers into one block."""
    # A hook may have appended prose after the trailers.
    before, *after = _TASK_LINE.split(remove_invisible(text))
    first = _split_trailers(_normalize(before), _TRAILER)
    second = _split_trailers("\n\n" + _normalize("".join(after)), _TRAILER)
    prose = f"{first.prose}\n\n{second.prose}".strip()
    return Message(prose, first.trailers).add_trailers(second.trailers)


def compose_message(proposal: str, task_text: str, *, is_user_text: bool) -> Message:
    """Return the message for a task's commit, with any secrets masked.

    Args:
        proposal: The untrusted proposal. If nothing of it is usable, the task's text replaces it.
        task_text: The task's text.
        is_user_text: Whether the user wrote that text, so that its trailers and keywords count.
    """
    task_text = _normalize(mask_secrets(remove_invisible(task_text)))
    request = _split_trailers(task_text, _CERTAIN_TRAILER)
    user_text = task_text if is_user_text else ""
    trailers = [
        trailer
        for trailer in request.trailers[:_MAX_TRAILERS]
        if is_user_text and len(trailer) <= _MAX_TRAILER_CHARS
    ]
    proposal = _TASK_LINE.sub("", proposal) + "\n"
    for trailer in trailers:  # The message of a landed commit has them already.
        proposal = proposal.replace(f"\n{trailer}\n", "\n")
    message = clean_proposal(proposal, user_text)
    if not message.prose:
        prose = re.sub(r"\A(.*\w)\.(?=\n|\Z)", r"\1", _derive_subject(request.prose, _COLUMNS))
        message = clean_proposal(prose, user_text)
    if not message.prose:
        message = Message("Apply the result of a task")
    return message.add_trailers(trailers)


def clean_proposal(text: str, user_text: str) -> Message:
    """Return an untrusted message without attestations, or directives that `user_text` lacks.

    Removing or wrapping text can form a new phrase, so the steps are repeated until nothing
    changes. A text that keeps changing gives an empty message.
    """
    for _ in range(_MAX_CLEANING_PASSES):
        message = _clean_once(text, user_text)
        if message.format() == text:
            return message
        text = message.format()
    return Message("")


def _clean_once(text: str, user_text: str) -> Message:
    subject, *body = _normalize(limit_proposal(text)).split("\n")
    if "@" in subject and _is_attestation(subject):  # `group-by: add tests` is a valid subject.
        subject = ""
    lines = [subject, *(line for line in body if not _is_attestation(line))]
    text = "\n".join(line for line in lines if not BOT_COMMAND.match(line)).strip()
    text = _SUBJECT_MARKUP.sub("", remove_directives(text, user_text))
    prose, trailers = _split_trailers(text, _CERTAIN_TRAILER)
    prose = _derive_subject(_PATCH_START.sub("    ", prose), _MAX_SUBJECT_CHARS)
    subject, *body = prose.split("\n")
    prose = "\n".join([subject, *map(_wrap_line, body)])
    return Message(prose).add_trailers(filter(_AGENT_TRAILER.match, trailers))


def _is_attestation(line: str) -> bool:
    plain = re.sub(r"[\u2010-\u2015\u2212]", "-", unicodedata.normalize("NFKC", line))
    return bool(_ATTESTATION.match(re.sub(r"\A[\W_]+", "", plain)))


def remove_directives(text: str, user_text: str) -> str:
    """Remove requests to skip CI, and turn closing keywords into references."""
    requested = user_text[:MAX_MESSAGE_BYTES].lower()
    closed = _list_issues(" ".join(_CLOSING.findall(requested)))

    def replace_keyword(match: re.Match[str]) -> str:
        if _list_issues(match[1]) <= closed:
            return match[0]
        return ("Refs" if match[0][0].isupper() else "refs") + match[1]

    text = _SKIP_CI.sub(lambda match: match[0] if match[1].lower() in requested else "", text)
    return _CLOSING.sub(replace_keyword, text)


def _list_issues(text: str) -> set[str]:
    return set(re.findall(_ISSUE, text.lower(), re.IGNORECASE))


def _normalize(text: str) -> str:
    """Remove surplus white space, and the lines that would forge or hide `Peer-Task`."""
    lines = _TASK_KEY.sub(r"\1", _TASK_LINE.sub("", text)).split("\n")
    text = "\n".join(line.rstrip() for line in lines if not _DIVIDER.match(line))
    return re.sub(r"\n{3,}", "\n\n", text).strip()


def _split_trailers(text: str, required: re.Pattern[str]) -> Message:
    """Separate the final paragraphs of trailers, and attestations in any line, from the prose.

    Args:
        text: A normalized message.
        required: A pattern that at least one line in each such paragraph must match.
    """
    paragraphs = text.split("\n\n")
    trailers: list[str] = []
    while len(paragraphs) > 1:
        entries = re.split(r"\n(?![ \t])", paragraphs[-1])  # An indented line continues a trailer.
        if not (all(map(_TRAILER.match, entries)) and any(map(required.match, entries))):
            break
        trailers[:0] = entries
        paragraphs.pop()
    subject, *body = "\n\n".join(paragraphs).split("\n")
    strays = dict.fromkeys(line for line in body if _TRAILER.match(line) and _is_attestation(line))
    prose = "\n".join([subject, *(line for line in body if line not in strays)])
    return Message(_normalize(prose), (*strays, *trailers))


def _derive_subject(text: str, max_chars: int) -> str:
    """Start a text with a subject and a blank line. A first line of up to `max_chars` is kept."""
    subject, _, body = text.partition("\n")
    if len(subject) > max_chars:
        start = subject[: _COLUMNS + 2]
        if sentence := re.match(r"(.{12,}?\w\w)[.!?] (?![a-z])", start):
            subject = sentence[1]
            body = text[sentence.end() :]
        elif clause := re.match(r"(.{30,})[,;:] ", start):
            subject = clause[1]
            body = text
        else:
            subject = start[:_COLUMNS].rsplit(maxsplit=1)[0][: _COLUMNS - 1] + "…"
            body = text
    return "\n\n".join([subject, body.lstrip("\n")]).strip()


def _wrap_line(line: str) -> str:
    """Wrap a long line of prose. Indented code, and lines that their author has wrapped, stay."""
    if len(line) <= _WRAPPED_COLUMNS or line.startswith(("    ", "\t")):
        return line
    bullet = re.match(r" *(?:[-*]|\d{1,3}\.) ", line)
    indent = " " * bullet.end() if bullet else ""
    return textwrap.fill(
        line, _COLUMNS, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )
