"""Types that the dashboard's page builders and form handlers share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from peer.interfaces.api.peer import Peer
from peer.kernel.base.text import Row
from soma_protocol.errors import UsageError

Form = Mapping[str, str]


class FormResult(NamedTuple):
    """The outcome of a submitted dashboard form.

    Attributes:
        next_path: The page to redirect to.
        message: The confirmation to show there.
        command: The equivalent `peer` command, or "" if there is none.
    """

    next_path: str
    message: str
    command: str


class PageRequest(NamedTuple):
    """A browser's request for a dashboard page.

    Attributes:
        query: The URL's query parameters.
        path: The route's path parameters.
        form_result: The outcome of the form that redirected here, if any.
        is_seen: False for a prefetch, which must not mark messages as read.
    """

    query: Mapping[str, str]
    path: Mapping[str, str]
    form_result: FormResult | None = None
    is_seen: bool = True


class Page(NamedTuple):
    """A dashboard page to render: its template, menu item, title and template variables."""

    template: str
    menu_item: str
    title: str
    values: Row


PageBuilder = Callable[[Peer, PageRequest], Page]
FormHandler = Callable[..., FormResult]  # Takes the peer, the form and the path parameters.


def require_form_text(form: Form) -> str:
    """Return a form's `text` field, stripped and with Unix line endings.

    Raises:
        UsageError: The field is empty.
    """
    text = form.get("text", "").replace("\r\n", "\n").strip()
    if not text:
        raise UsageError("the text field is empty; enter some text")
    return text
