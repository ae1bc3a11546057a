"""Derive the dashboard's forms from the operations that have `form` among their callers.

The macro `operation_form` of `forms.html` renders one, and it is posted to `/run/NOUN/VERB`. Its
fields are named after the parameters. The field `next` is the page to show afterwards, in which
`{id}` stands for the first ID of the result. The page `/run` has the forms of all such operations.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from click import unstyle

from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.operation import IdLine, Operation, list_operations
from peer.interfaces.web import stewards
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest, choose_next_path
from peer.platform.shell import join_command
from soma_protocol import limits
from soma_protocol.errors import NotFoundError

_FULL_ID = re.compile(f"[a-z2-7]{{{limits.item_id_chars},}}")


def list_form_operations() -> dict[str, Operation[Any, ..., Any]]:
    """Return the operations that allow forms, by their words."""
    return {each.words: each for each in list_operations() if "form" in each.callers}


def build_commands_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form of every operation that this peer can run."""
    steward = stewards.find_local_steward(peer)
    operations = [each for each in list_form_operations().values() if steward or not each.signs]
    values = {"operations": operations, "steward": steward}
    return Page("commands.html", "Commands", "Commands", values)


def submit_form(peer: Peer, form: Form, path: str) -> FormResult:
    """Run the operation whose words are the parts of a path, with the fields of a form.

    Raises:
        NotFoundError: No such operation allows forms.
        SomaError: The operation has failed.
    """
    operation = list_form_operations().get(path.replace("/", " "))
    if operation is None:
        raise NotFoundError("the dashboard has no such form; reload the page")
    names = [each.name for each in operation.parameters if each.name in form]
    arguments = operation.read_fields(
        {name: form[name].replace("\r\n", "\n").strip() for name in names}
    )
    if operation.signs:
        words = _list_words(operation, arguments, is_abridged=False)
        lines = stewards.run_as_steward(peer, words, form.get("passphrase", "")).splitlines()
    else:
        result = operation.run(operation.get_subject(peer), arguments, "form")
        lines = [*result.lines, *result.list_problems()]
        result.confirm_shown()
    first_id = next((line for line in lines if isinstance(line, IdLine)), "")
    next_path = form.get("next", "").replace("{id}", first_id)
    return FormResult(
        choose_next_path(next_path, "/run"),
        "\n".join(unstyle(line) for line in lines if not isinstance(line, IdLine)),
        join_command(["peer", *_list_words(operation, arguments, is_abridged=True)]),
    )


def _list_words(
    operation: Operation[Any, ..., Any], arguments: Mapping[str, Any], *, is_abridged: bool
) -> list[str]:
    """Return the equivalent command line. If it is abridged, it has no texts and short IDs."""
    options, positionals = list[str](), list[str]()
    for parameter in operation.parameters:
        given = arguments.get(parameter.name)
        if given is None:
            continue
        values = given if parameter.is_multiple else [given]
        if is_abridged and parameter.details.is_text:
            values = ["TEXT"]
        elif is_abridged:
            values = [each[:ID_CHARS] if _FULL_ID.fullmatch(each) else each for each in values]
        if not parameter.is_option:
            positionals += values
        elif parameter.is_flag:
            options += [parameter.option] if parameter.validate(given) else []
        else:
            options += [f"{parameter.option}={value}" for value in values]
    rest = [*positionals, *options] if is_abridged else [*options, "--", *positionals]
    return [*operation.words.split(), *rest]
