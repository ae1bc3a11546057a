"""Get the user's choices about an approval's fields, from an editor or from questions."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping

import click

from peer.home.text import truncate
from peer.interfaces.formatting import output
from peer.interfaces.rule_terms import (
    RuleDraft,
    list_typed_choices,
    read_typed_answer,
)
from peer.platform.encoding import decode_bytes
from peer.platform.terminal import is_terminal
from peer.trust.approvals.fields import check_options
from peer.trust.approvals.presentation import (
    escape_line,
    format_editable,
    parse_edit,
)
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.approvals.wording import list_correctable_names
from soma_protocol.errors import UsageError

_INSTRUCTIONS = """\
# {title}
#
# Change the values below the headings. Save and close the file to approve it.
# To decide nothing, leave it unchanged or empty it. Keep the headings.
# A code such as <200b> stands for an invisible character.
"""


def get_draft_path(folder: str, approval: Approval) -> str:
    """Return the file in a peer's directory that keeps an edit until its approval is decided."""
    return os.path.join(folder, f"approval-{approval.id}.txt")


def edit_fields(path: str, approval: Approval, corrections: Mapping[str, str]) -> dict[str, str]:
    """Let the user correct the fields in their editor, and return all corrections.

    Args:
        path: The result of `get_draft_path`. An earlier edit in it is continued.
        approval: An approval that can be corrected.
        corrections: The texts that `--set` has given, from which a new edit starts.

    Raises:
        UsageError: Nothing was changed, or the edit has a mistake that the user does not correct.
    """
    if not os.path.exists(path):
        with open(path, "w", encoding="utf-8") as file:
            file.write(_format_draft(approval, corrections))
    while True:
        try:
            click.edit(filename=path)
        except click.ClickException as error:
            raise UsageError("the editor has failed", "check $VISUAL or $EDITOR") from error
        with open(path, "rb") as file:
            decoded = decode_bytes(file.read())
        draft = decoded.text
        try:
            if decoded.remark:  # A call must not be made with a guess.
                raise UsageError(f"the draft is not UTF-8: {decoded.remark}", "save it as UTF-8")
            edited = {**corrections, **_parse_draft(approval, draft)} if draft.strip() else {}
            check_options(approval, DecisionOptions(corrections=edited), always=False)
        except UsageError as error:
            if not is_terminal(sys.stdin):
                raise
            output.print_warning(str(error))
            if not click.confirm("Edit it again?", default=True, err=True):
                raise
            continue
        if edited:
            return edited
        # An editor that returns at once must not approve the call that was to be corrected.
        if not draft.strip():
            os.remove(path)
        raise UsageError(
            "no field was changed",
            "to approve it as it is, leave out --edit; an editor with a window may need --wait",
        )


def _list_headings(approval: Approval) -> dict[str, str]:
    """Return the name of each field by its heading, which occurs in no value."""
    texts = "\n".join(map(format_editable, approval.fields.values()))
    marker = "==="
    while marker in texts:
        marker += "="
    names = list_correctable_names(approval)
    return {f"{marker} {json.dumps(name)[1:-1]}".rstrip(): name for name in names}


def _format_draft(approval: Approval, corrections: Mapping[str, str]) -> str:
    title = escape_line(truncate(approval.text.partition("\n")[0], 200))
    sections = [
        f"\n{heading}\n{format_editable(corrections.get(name, approval.fields[name]))}".rstrip("\n")
        for heading, name in _list_headings(approval).items()
    ]
    return _INSTRUCTIONS.format(title=title) + "\n".join(sections) + "\n"


def _parse_draft(approval: Approval, draft: str) -> dict[str, str]:
    """Return the text of each changed field, or raise `UsageError` if a heading was changed."""
    headings = _list_headings(approval)
    sections: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in draft.replace("\r\n", "\n").split("\n"):
        if line not in headings:
            lines.append(line)
        elif line in sections:
            raise UsageError(f"the heading {truncate(line, 60)} is repeated", "remove one")
        else:
            lines = sections[line] = []
    corrections = {}
    for heading, name in headings.items():
        if heading not in sections:
            raise UsageError(f"the heading {truncate(heading, 60)} is missing", "put it back")
        # Blank lines separate the sections, so a value keeps its own final line breaks.
        original = format_editable(approval.fields[name])
        edited = "\n".join(sections[heading]).rstrip("\n") + original[len(original.rstrip("\n")) :]
        if (text := parse_edit(approval.fields[name], edited)) is not None:
            corrections[name] = text
    return corrections


def ask_rule_terms(approval: Approval, corrections: Mapping[str, str]) -> DecisionOptions:
    """Ask at the terminal which values of each field the new rule is to allow."""
    output.print_note(f"Which values may later calls like {approval.id} have without asking you?")
    draft = RuleDraft(approval, corrections)
    while (name := draft.next_name) is not None:
        click.echo(
            f"{output.MARGIN}{draft.format_label(name)}: {draft.preview_value(name)}", err=True
        )
        text = click.prompt(f"    {list_typed_choices(draft, name)}", err=True)
        try:
            draft = read_typed_answer(draft, name, text)
        except UsageError as error:
            output.print_warning(str(error))
    return draft.options
