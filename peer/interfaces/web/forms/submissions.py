"""Receive the dashboard's forms, run each at most once, and answer with a redirect or an error.

Every route takes a form with or without files. A failure is answered with a page that has the
element `#form-error`, which the dashboard's script shows beside the field that it names.

A *submission* is a form with its input. So an edited form is no repeat of an earlier one, and the
permission to send a secret ends with an edit. The home records a submission before it runs, so that
a restarted server does not repeat one whose reply was lost.
"""

from __future__ import annotations

import hashlib
import json
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from functools import partial
from threading import Lock
from urllib.parse import parse_qsl, urlencode

from starlette.concurrency import run_in_threadpool
from starlette.datastructures import UploadFile
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from peer.bus.mail.attachments import AttachmentSource, format_file_name
from peer.home.clock import SystemEntropy
from peer.home.storage.state_keys import WEB_SUBMISSIONS
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.forms.wording import ALLOW_SECRET, build_error_page, reword_result
from peer.interfaces.web.models import (
    CommandOutput,
    FormHandler,
    FormResult,
    Page,
    PageBuilder,
    PageRequest,
    UploadForm,
)
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError, UsageError

MAX_BODY_BYTES = 1 << 20
MAX_UPLOAD_BYTES = 256 << 20
_MAX_REMEMBERED_FORMS = 1_000
PageRenderer = Callable[[Peer, PageBuilder, PageRequest], str]


class _OversizedFormError(UsageError):
    """A form's text or files exceed their limit, so it was not read."""


_STATUS_CODES: dict[type, int] = {
    _OversizedFormError: 413,
    UsageError: 400,
    HumanNeededError: 403,
    NotFoundError: 404,
    ShareError: 503,
}


class Submissions:
    """The forms that a dashboard has executed.

    Attributes:
        outputs: The latest output of each form of the Commands page, by the operation's words.
    """

    def __init__(self, open_peer: Callable[[], Peer], render_page: PageRenderer) -> None:
        self.outputs: dict[str, CommandOutput] = {}
        self._open_peer = open_peer
        self._render_page = render_page
        self._lock = Lock()  # Serializes forms, so that a double click finds the first result.
        self._results: OrderedDict[str, FormResult] = OrderedDict()

    def get_result(self, submission_id: str) -> FormResult | None:
        """Return the result of a form that was already executed, or None."""
        return self._results.get(submission_id)

    async def handle(self, handler: FormHandler, request: Request) -> Response:
        """Read a form, and pass it to its handler unless it has been executed."""
        try:
            async with _read_form(request) as form:
                return await run_in_threadpool(self._execute, handler, form, request)
        except UsageError as error:
            return await run_in_threadpool(self._reject, build_error_page(error, {}), error)

    def _execute(self, handler: FormHandler, form: UploadForm, request: Request) -> Response:
        submission_id = _hash_submission(request.url.path, form)
        allows_secrets = form.get(ALLOW_SECRET) == submission_id
        try:
            with self._lock, self._open_peer() as peer:
                result: FormResult | Page | None = self._results.get(submission_id)
                if result is None:
                    permission = peer.allow_secrets() if allows_secrets else nullcontext()
                    with _record_attempt(peer, submission_id), permission:
                        result = handler(peer, form, **request.path_params)
                if isinstance(result, Page):
                    _set_begun(peer, submission_id, is_begun=False)
                    return self._render(peer, result)
                self._store(submission_id, result)
        except SomaError as error:
            return self._reject(build_error_page(error, form, submission_id), error)
        next_path, _, fragment = result.next_path.partition("#")
        next_path, _, query = next_path.partition("?")
        query += "&" * bool(query) + urlencode({"done": submission_id})
        # A script cannot read the address of a redirect, so `forms.js` asks for it in a success.
        status_code = 200 if "x-no-redirect" in request.headers else 303
        return RedirectResponse(f"{next_path}?{query}{'#' * bool(fragment)}{fragment}", status_code)

    def _store(self, submission_id: str, result: FormResult) -> None:
        self._results[submission_id] = reword_result(result)
        if len(self._results) > _MAX_REMEMBERED_FORMS:
            self._results.popitem(last=False)
        if result.output:
            self.outputs[result.output.words] = result.output

    def _reject(self, page: Page, error: SomaError) -> Response:
        with self._open_peer() as peer:
            return self._render(peer, page, get_status_code(error))

    def _render(self, peer: Peer, page: Page, status_code: int = 200) -> Response:
        html = self._render_page(peer, lambda *_: page, PageRequest({}, {}))
        return HTMLResponse(html, status_code)


@contextmanager
def _record_attempt(peer: Peer, submission_id: str) -> Iterator[None]:
    """Record a submission as begun, unless the block refuses it.

    Raises:
        SomaError: It has been begun before. The next attempt runs it.
    """
    try:
        if submission_id in _list_begun(peer):
            raise SomaError(
                "this may already be done, because the dashboard has lost its first result",
                "check the page, and press the button again only if it is not",
            )
        _set_begun(peer, submission_id, is_begun=True)
        yield
    except SomaError:
        _set_begun(peer, submission_id, is_begun=False)
        raise


def _list_begun(peer: Peer) -> list[str]:
    return (peer.home.state.get(WEB_SUBMISSIONS) or "").split()


def _set_begun(peer: Peer, submission_id: str, *, is_begun: bool) -> None:
    ids = [each for each in _list_begun(peer) if each != submission_id] + [submission_id] * is_begun
    with peer.home.transaction():
        peer.home.state.put(WEB_SUBMISSIONS, " ".join(ids[-_MAX_REMEMBERED_FORMS:]))


def _hash_submission(path: str, form: UploadForm) -> str:
    """Return the ID of a submission. It appears in an address, so it omits the passphrase."""
    texts = {name: text for name, text in form.items() if name not in ("passphrase", ALLOW_SECRET)}
    digest = hashlib.sha256(json.dumps([path, texts], sort_keys=True).encode())
    for file in form.files:
        digest.update(json.dumps(file.name).encode())
        for chunk in file.read():
            digest.update(chunk)
    return digest.hexdigest()[:32]


def get_status_code(error: SomaError) -> int:
    """Return the HTTP status that reports an error."""
    return next((_STATUS_CODES[kind] for kind in type(error).__mro__ if kind in _STATUS_CODES), 409)


async def read_body(request: Request, max_bytes: int) -> bytes | None:
    """Return a request's body, or None if it exceeds `max_bytes`."""
    data = b""
    async for chunk in request.stream():
        data += chunk
        if len(data) > max_bytes:
            return None
    return data


@asynccontextmanager
async def _read_form(request: Request) -> AsyncIterator[UploadForm]:
    """Yield a request's form, whose field `form` is its random ID.

    Raises:
        UsageError: The form is too large or malformed.
    """
    if not request.headers.get("content-type", "").startswith("multipart/"):
        data = await read_body(request, MAX_BODY_BYTES)
        if data is None:
            raise _OversizedFormError(f"the text exceeds {MAX_BODY_BYTES >> 20} MiB", "shorten it")
        pairs = parse_qsl(data.decode(errors="replace"), keep_blank_values=True)
        yield _build_form(dict(pairs), [])
        return
    size = request.headers.get("content-length", "")
    is_bounded = size.isdecimal() and "transfer-encoding" not in request.headers
    if not is_bounded or int(size) > MAX_UPLOAD_BYTES:
        raise _OversizedFormError(f"the files exceed {MAX_UPLOAD_BYTES >> 20} MiB", "attach fewer")
    try:
        fields = await request.form(max_part_size=MAX_BODY_BYTES)
    except HTTPException as error:
        problem = f"the form cannot be read ({error.detail.removesuffix('.')})"
        raise UsageError(problem, "shorten the text, or attach fewer files") from error
    try:
        texts = {name: text for name, text in fields.items() if isinstance(text, str)}
        files = [file for _, file in fields.multi_items() if isinstance(file, UploadFile)]
        yield _build_form(texts, [file for file in files if file.filename])
    finally:
        await fields.close()


def _build_form(texts: dict[str, str], files: list[UploadFile]) -> UploadForm:
    form = UploadForm(texts, form=texts.get("form") or SystemEntropy().random_bytes(8).hex())
    form.files = [
        AttachmentSource(format_file_name(file.filename or ""), partial(_read_upload, file))
        for file in files
    ]
    return form


def _read_upload(upload: UploadFile) -> Iterator[bytes]:
    upload.file.seek(0)
    yield from iter(partial(upload.file.read, MAX_BODY_BYTES), b"")
