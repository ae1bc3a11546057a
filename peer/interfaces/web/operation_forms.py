"""Derive the dashboard's forms from the operations that have `form` among their callers.

The macro `operation_form` of `forms.html` renders one, and it is posted to `/run/NOUN/VERB`. Its
fields are named after the parameters. The field `next` is the page to show afterwards, in which
`{id}` stands for the first ID of the result. The page `/run` has the forms of all such operations.

An error is shown beside the field that it names; see `blame_field`. `_find_field` has the rules for
one that names none.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.operation import IdLine, Operation
from peer.interfaces.parameters import Upload
from peer.interfaces.web import stewards
from peer.interfaces.web.forms.fields import list_form_operations
from peer.interfaces.web.forms.wording import find_named_parameter, replace_options, reword_output
from peer.interfaces.web.models import (
    CommandOutput,
    Form,
    FormResult,
    UploadForm,
    choose_next_path,
)
from peer.platform.shell import join_command
from soma_protocol import limits
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    SecretError,
    SomaError,
    TimedOutError,
    UsageError,
)

_WAITING_CODES = (TimedOutError.exit_code, HumanNeededError.exit_code)  # Pending, and held.
# Their order stays in force after a timeout, and the agent's page shows its progress.
_ORDERS = ("agent pause", "agent resume")
_FULL_ID = re.compile(f"[a-z2-7]{{{limits.item_id_chars},}}")


def submit_form(peer: Peer, form: Form, path: str) -> FormResult:
    """Run the operation whose words are the parts of a path, with the fields of a form.

    Raises:
        NotFoundError: No such operation allows forms.
        SomaError: The operation has failed.
    """
    operation = list_form_operations().get(path.replace("/", " "))
    if operation is None:
        raise NotFoundError("the dashboard has no such form; reload the page")
    arguments = _read_arguments(operation, form)
    try:
        lines, problems, has_failed = _run(peer, operation, arguments, form.get("passphrase", ""))
    except SomaError as error:
        error.field = error.field or _find_field(operation, arguments, form, error)
        error.args = (replace_options(str(error), operation),)
        raise
    first_id = next((line for line in lines if isinstance(line, IdLine)), "")
    next_path = choose_next_path(form.get("next", "").replace("{id}", first_id), "/run")
    is_command = next_path == "/run"
    lines = [line for line in lines if is_command or not isinstance(line, IdLine)]
    text = reword_output([*lines, *problems], operation)
    if is_command:
        now_ms = peer.local.clock.wall_ms()
        output = CommandOutput(operation.words, text or "No output.", now_ms, bool(problems))
        return FormResult(f"/run#{path.replace('/', '-')}", "", "", output=output)
    command = _format_command(operation, arguments)
    return FormResult(next_path, text, command, bool(problems), has_failed=has_failed)


def _read_arguments(operation: Operation[Any, ..., Any], form: Form) -> dict[str, Any]:
    names = [each.name for each in operation.parameters if each.name in form]
    arguments = operation.read_fields(
        {name: form[name].replace("\r\n", "\n").strip() for name in names}
    )
    uploads = []
    for source in form.files if isinstance(form, UploadForm) else ():
        uploads.append(upload := Upload(source.name))
        upload.source = source
    if uploads:
        name = next((each.name for each in operation.parameters if each.details.is_attachment), "")
        if not name:
            raise UsageError("this form takes no files", "remove them")
        arguments[name] = uploads
    return arguments


def _run(
    peer: Peer, operation: Operation[Any, ..., Any], arguments: Mapping[str, Any], passphrase: str
) -> tuple[list[str], list[str], bool]:
    """Run an operation, and return its lines, its problems, and whether one is a failure."""
    if operation.signs:
        operation.check_arguments(arguments, "form")  # A subprocess would not name the field.
        words = _list_words(operation, arguments)
        return stewards.run_as_steward(peer, words, passphrase).splitlines(), [], False
    try:
        result = operation.run(operation.get_subject(peer), arguments, "form")
    except TimedOutError as error:
        if operation.words not in _ORDERS:
            raise
        return [], [error.problem], False
    lines, problems = list(result.lines), result.list_problems()
    result.confirm_shown()
    return lines, problems, bool(result.error and result.error.exit_code not in _WAITING_CODES)


def _find_field(
    operation: Operation[Any, ..., Any], arguments: Mapping[str, Any], form: Form, error: SomaError
) -> str:
    """Return the field that an error concerns, or "" if it concerns the whole form.

    A secret is in the text. Otherwise the first rule that applies decides:

    1. Invalid input in a filled form is in the field of the first option that the error has.
    2. The error quotes the value of exactly one field.
    3. An unknown name, or an empty form, concerns the first parameter.
    4. Only one field is filled.
    """
    fixed = form.get("fixed", "").split()
    shown = [each for each in operation.parameters if each.name not in fixed]
    typed = [each for each in shown if arguments.get(each.name) not in (None, str(each.default))]
    if isinstance(error, SecretError):
        return next((each.name for each in typed if each.details.is_text), "")
    if not isinstance(error, UsageError | NotFoundError):
        return ""
    if (
        typed
        and isinstance(error, UsageError)
        and (parameter := find_named_parameter(str(error), shown))
    ):
        return parameter.name
    quoted = [
        each.name
        for each in typed
        if not (each.details.is_text or each.is_flag or each.is_multiple)
        and re.search(rf"(?<![\w-]){re.escape(arguments[each.name])}(?![\w-])", error.problem)
    ]
    if len(quoted) == 1:
        return quoted[0]
    if isinstance(error, NotFoundError) or not typed:
        return next((each.name for each in operation.parameters[:1] if each in shown), "")
    return typed[0].name if len(typed) == 1 else ""


def _format_command(operation: Operation[Any, ..., Any], arguments: Mapping[str, Any]) -> str:
    """Return the equivalent command with short IDs, or "" if it would need an option or a text."""
    given = [each for each in operation.parameters if each.name in arguments]
    if any(each.is_option or each.details.is_text for each in given):
        return ""
    words = [word for word in _list_words(operation, arguments) if word != "--"]
    return join_command(["peer", *(w[:ID_CHARS] if _FULL_ID.fullmatch(w) else w for w in words)])


def _list_words(operation: Operation[Any, ..., Any], arguments: Mapping[str, Any]) -> list[str]:
    """Return the equivalent command line, in which `--` precedes the positional arguments."""
    options, positionals = list[str](), list[str]()
    for parameter in operation.parameters:
        given = arguments.get(parameter.name)
        if given is None:
            continue
        values = given if parameter.is_multiple else [given]
        if not parameter.is_option:
            positionals += values
        elif parameter.is_flag:
            options += [parameter.option] if parameter.validate(given) else []
        else:
            options += [f"{parameter.option}={value}" for value in values]
    return [*operation.words.split(), *options, "--", *positionals]
