"""Write the notice that wakes a session, and recognise it in a prompt (SESS-8).

A notice quotes the short causes of its wake-up, so that the model needs no tool call to read them.
It only counts everything else that waits. Programs return nothing but the text of a notice, so its
first line identifies it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from peer.bus.mail.mailbox import Mailbox
from peer.coding.sessions.runtime.inbox import list_unread_messages
from peer.coding.tasks.storage.session_tasks import list_updates
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted

ID_CHARS = 8
# Claude Code shortens a monitor's output if a line or the whole text is much longer.
MAX_QUOTED_CHARS = 2_400
_MAX_LINE_CHARS = 400
_MESSAGE_NOUN = "unread message"
_UPDATE_NOUN = "task update"
_PATTERN = r"peer: \d+ [a-z0-9 ]*(; call read_inbox|, quoted below)"


class Notice(NamedTuple):
    """The text for a session's agent, and the full quotations in it, by their causes."""

    text: str
    quoted: Mapping[str, str]

    def is_contained_in(self, prompt: str) -> bool:
        """Return whether a prompt has all words of the quotations, however it escapes them."""
        for quotation in self.quoted.values():
            words = iter(re.findall(r"\w+", prompt))
            if not all(word in words for word in re.findall(r"\w+", quotation)):
                return False
        return True


def build_notice(peer: LocalPeer, session_id: int, causes: Collection[str] = ()) -> Notice:
    """Return the notice about a session's messages and updates. It is empty if nothing waits.

    Args:
        peer: The local peer.
        session_id: The session.
        causes: The causes to quote, as far as they fit. The policy must allow them to wake it.
    """
    messages = [
        message
        for message in list_unread_messages(peer, session_id)
        if not causes or message.shown_to != session_id
    ]
    updates = list_updates(peer.home, session_id)
    texts = {each.id: _quote_message(peer, each.id) for each in messages if each.id in causes}
    texts |= {each.cause: _quote_outcome(peer, each.id) for each in updates if each.cause in causes}
    quoted: dict[str, str] = {}
    for cause, text in texts.items():
        if 0 < len(text) <= MAX_QUOTED_CHARS - sum(map(len, quoted.values())):
            quoted[cause] = "\n".join(_split_long_lines(text))
    nouns = {each.id: _MESSAGE_NOUN for each in messages}
    nouns |= {update.cause: _UPDATE_NOUN for update in updates}
    lines = []
    if quoted:
        lines = [
            f"peer: {_count(nouns[cause] for cause in quoted)}, quoted below. {UNTRUSTED_NOTICE}"
        ]
        lines += quoted.values()
    if others := _count(noun for cause, noun in nouns.items() if cause not in quoted):
        lines.append(f"peer: {others}; call read_inbox")
    return Notice("\n".join(lines), quoted)


def _count(nouns: Iterable[str]) -> str:
    return " and ".join(format_count(count, noun) for noun, count in Counter(nouns).items())


def _quote_message(peer: LocalPeer, item_id: str) -> str:
    """Return a message's origin and quoted text, or "" if only a tool can show all of it."""
    message = Mailbox(peer.home, peer.identity).to_message(peer.home.messages.get(item_id))
    if message.attachments or not message.understood:
        return ""
    origin = f"{message.id[:ID_CHARS]} {message.kind} from {message.sender_address}"
    if asker := message.details.get("asker"):
        origin += f" for {asker}"
    if message.re:
        origin += f", in reply to {message.re[:ID_CHARS]}"
    if message.kind == "question":
        origin += " (answer it with the tool `reply`)"
    return f"{_escape_own_text(origin)}:\n{quote_untrusted(message.text)}"


def _quote_outcome(peer: LocalPeer, task_id: str) -> str:
    """Return a task's quoted outcome, or "" for a hidden task or for a handoff."""
    from peer.coding.delegation.notices import format_outcome
    from peer.interfaces.formatting.output import MARGIN

    # An outcome that is cut at this length is still too long for the notice.
    return "\n".join(
        quote_untrusted(line.removeprefix(MARGIN))
        if line.startswith(MARGIN)
        else _escape_own_text(line)
        for line in format_outcome(peer, task_id, MAX_QUOTED_CHARS)
    )


def _escape_own_text(line: str) -> str:
    """Escape a line of our own that has other peers' names, as a quotation without a margin."""
    return quote_untrusted(line, margin="").strip()


def _split_long_lines(text: str) -> Iterator[str]:
    """Break quotations at spaces, which cannot undo the escaping of a word."""
    for line in text.splitlines():
        first, *others = re.findall(rf".{{1,{_MAX_LINE_CHARS}}}(?= |$)| ?\S+", line) or [""]
        yield first
        yield from (f"|{part}" for part in others)


def contains_wake_notice(prompt: str) -> bool:
    """Return whether a prompt holds a wake-up notice, which some programs submit as the user."""
    return re.search(_PATTERN, prompt) is not None


def remove_quotations(prompt: str) -> str:
    """Return a prompt up to the first line of a notice, without the text that the notice quotes."""
    match = re.search(_PATTERN, prompt)
    return prompt[: match.end()] if match and UNTRUSTED_NOTICE in prompt else prompt
