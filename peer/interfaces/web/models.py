"""Types that the dashboard's page builders and form handlers share."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from peer.bus.mail.attachments import AttachmentSource
from peer.home.extension_points import ExtensionPoint
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from soma_protocol.errors import UsageError

Form = Mapping[str, str]
Choices = Mapping[str, str] | Iterable[str]  # The values of a select, with or without labels.
# The choices of a form by field, or None if the form cannot succeed.
FormChoices = Mapping[str, Choices] | None
_LOCAL_PATH = re.compile(r"/(?!/)[\w/#@.?=&-]*", re.ASCII)


class UploadForm(dict[str, str]):
    """A form's text fields, with its `files`, which can be read until its handler returns."""

    files: Sequence[AttachmentSource] = ()


class FieldError(UsageError):
    """The value of a form's field is invalid. The page shows the error beside that `field`."""

    def __init__(self, field: str, problem: str, remedy: str = "") -> None:
        super().__init__(problem, remedy)
        self.field = field


class CommandOutput(NamedTuple):
    """The answer to a form of the Commands page, which stays below the form of those `words`."""

    words: str
    text: str
    at_ms: int
    has_problem: bool


class FormResult(NamedTuple):
    """The outcome of a submitted dashboard form.

    Attributes:
        next_path: The page to redirect to.
        message: The confirmation to show there.
        command: The equivalent `peer` command, or "" if there is none.
        has_problem: Whether the action is incomplete, or the message has a warning.
        output: The answer to a form of the Commands page.
        has_failed: Whether the problem is a failure, which no later event makes untrue. Its message
            stays until the user dismisses it.
    """

    next_path: str
    message: str
    command: str
    has_problem: bool = False
    output: CommandOutput | None = None
    has_failed: bool = False


class ItemLink(NamedTuple):
    """The heading of an action item, or "", and the path and label of the button that opens it."""

    title: str
    path: str
    label: str


class PageRequest(NamedTuple):
    """A browser's request for a dashboard page.

    Attributes:
        query: The URL's query parameters.
        path: The route's path parameters.
        form_result: The outcome of the form that redirected here, if any.
        is_seen: False for a prefetch or an unattended page, which must mark nothing as read.
        outputs: The latest answer to each form of the Commands page.
    """

    query: Mapping[str, str]
    path: Mapping[str, str]
    form_result: FormResult | None = None
    is_seen: bool = True
    outputs: Mapping[str, CommandOutput] = {}


class Page(NamedTuple):
    """A dashboard page to render: its template, menu item, title and template variables."""

    template: str
    menu_item: str
    title: str
    values: Row

    def with_values(self, **values: object) -> Page:
        """Return the page with further or other template variables."""
        return self._replace(values=self.values | values)


PageBuilder = Callable[[Peer, PageRequest], Page]
# Takes the peer, the form and the path parameters. A page is a further step, and changes nothing.
FormHandler = Callable[..., FormResult | Page]
# Takes the peer, the query and the path parameters, and returns data and its media type.
FileHandler = Callable[..., tuple[bytes, str]]


class Pages(NamedTuple):
    """A part of the dashboard. The server applies its authentication and escaping to all of it.

    Routes are keyed by their path. An extension's route takes precedence over those of the core and
    of the extensions that it requires.

    Attributes:
        folder: The directory that has its `templates` and its `static` files, if any.
        menu: The path and label of its entries in the navigation.
        forms: Its handlers. Each gets an `UploadForm`, which may have files.
        choices: The functions that list the choices of a form of the Commands page, by its words.
        filters: Its filters for templates.
        parts: The templates that it adds to other templates, by the name of the place.
        revisions: Functions that change a page before it is rendered, by the page's template.
        sync: Requests the latest data for the paths of the visible pages.
        list_live_files: Returns the files that a page shows, given the peer's directory and the
            page's path. The page is updated when one changes.
    """

    folder: str = ""
    menu: tuple[tuple[str, str], ...] = ()
    pages: Mapping[str, PageBuilder] = {}
    forms: Mapping[str, FormHandler] = {}
    files: Mapping[str, FileHandler] = {}
    choices: Mapping[str, Callable[[Peer], FormChoices]] = {}
    filters: Mapping[str, Callable[..., object]] = {}
    parts: Mapping[str, str] = {}
    revisions: Mapping[str, Callable[[Peer, Page], Page]] = {}
    sync: Callable[[Peer, Collection[str]], None] = lambda peer, paths: None
    list_live_files: Callable[[str, str], list[str]] = lambda folder, path: []


PAGES = ExtensionPoint[Pages]("pages")


def choose_next_path(path: str, default: str) -> str:
    """Return the path that a form asks to show next, unless it could lead to another site."""
    return path if _LOCAL_PATH.fullmatch(path) else default


def require_form_text(form: Form) -> str:
    """Return a form's `text` field, stripped and with Unix line endings.

    Raises:
        FieldError: The field is empty.
    """
    text = form.get("text", "").replace("\r\n", "\n").strip()
    if not text:
        raise FieldError("text", "the text field is empty; enter some text")
    return text
