"""A page and a form, as those see them who make them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from peer.api.peer import Peer
from peer.core.text import Row
from soma_protocol.errors import UsageError

Form = Mapping[str, str]


class FormResult(NamedTuple):
    """What came of a form: the page to go on to, in words, and by which command."""

    next_path: str
    message: str
    command: str


class PageRequest(NamedTuple):
    """What a browser asks a page for; `done`: what the form did that led here."""

    query: Mapping[str, str]
    path: Mapping[str, str]
    form_result: FormResult | None = None
    is_seen: bool = True


class Page(NamedTuple):
    """A template, its place in the menu, its first sentence, and what it shows."""

    template: str
    menu_item: str
    title: str
    values: Row


PageBuilder = Callable[[Peer, PageRequest], Page]
FormHandler = Callable[..., FormResult]  # a peer, a form, and what stands in the path


def require_form_text(form: Form) -> str:
    """What was typed: browsers end its lines as Windows does."""
    text = form.get("text", "").replace("\r\n", "\n").strip()
    if not text:
        raise UsageError("nothing was typed")
    return text
