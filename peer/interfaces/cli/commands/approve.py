"""`peer approve`: list and decide approvals of every kind.

The list combines the selected peer's approvals with those of the steward whose key is in the home.
All IDs and options are checked before the first decision, so a mistake decides nothing.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, cached_property

import click

from peer.agents.admission import may_sign_for
from peer.agents.admitter import sign_admission
from peer.agents.connections.approvals import list_moving_agents_with_calls
from peer.agents.connections.store import CALL
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.approval_fields import ask_rule_terms, edit_fields, get_draft_path
from peer.interfaces.cli.arguments import TextCommand, reason_option
from peer.interfaces.cli.hosts import open_steward
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.approvals import (
    DEFAULT_COLUMNS,
    format_call_rows,
    list_context,
)
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.formatting.terminal import wrap_advice
from peer.interfaces.parameters import parse_line
from peer.interfaces.views.approvals import describe_approvals, describe_next_step
from peer.membership.stewards.decisions import check_signable, sign_decision
from peer.membership.stewards.signing import SigningSession
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.service.tick.agents import tick_unattended_agents
from peer.trust.approvals.admissions import is_admission
from peer.trust.approvals.decisions import check_decision, decide, list_decidable, select_approval
from peer.trust.approvals.kinds import RULE_KIND, format_id, is_rule, suggest_decision
from peer.trust.approvals.presentation import parse_assignments
from peer.trust.approvals.slips import find_slips
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.approvals.wording import label_field
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.records import replace

PREVIEW_LINES = 6


@click.command(
    "approve",
    cls=TextCommand,
    examples=[
        "peer approve",
        "peer approve k3vab2c7 q7rmz2ab",
        "peer approve k3vab2c7 --set amount=500",
        "peer approve k3vab2c7 --always --max amount=50 --any order",
        'peer approve k3vab2c7 --deny --reason "not before the review"',
    ],
)
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "include_all", is_flag=True, help="Also list rules and closed approvals")
@click.option("--show", is_flag=True, help="Show long values in full, and decide nothing")
@click.option(
    "--set", "assignments", metavar="FIELD=VALUE", multiple=True, help="Correct a field of a call"
)
@click.option("--edit", is_flag=True, help="Correct a call in $VISUAL or $EDITOR")
@click.option("--always", is_flag=True, help="Also add a rule that allows such calls")
@click.option(
    "--max",
    "max_fields",
    metavar="FIELD[=LIMIT]",
    multiple=True,
    help="Let the rule allow up to LIMIT, or this value",
)
@click.option(
    "--any", "any_fields", metavar="FIELD", multiple=True, help="Let the rule allow any value"
)
@click.option("--deny", is_flag=True, help="Deny it, or revoke a rule or an earlier approval")
@reason_option("The reason for a denial")
@passphrase_option
def command(
    invocation: Invocation,
    *,
    ids: Sequence[str],
    include_all: bool,
    show: bool,
    assignments: Sequence[str],
    edit: bool,
    always: bool,
    max_fields: tuple[str, ...],
    any_fields: tuple[str, ...],
    deny: bool,
    reason: str,
    passphrase_file: str | None,
) -> None:
    """List the approvals that wait for a decision, or approve each ID.

    A decision covers exactly the listed content, with your corrections. Without --max and --any,
    --always asks about each field at a terminal, and elsewhere allows exactly these values.

    Note: If the content changes, the approval gets a new ID. A steward's approval is signed with
    their key.
    """
    is_changed = bool(assignments or edit or always or max_fields or any_fields)
    if (is_changed or deny or reason) and (show or not ids):
        if show:
            raise UsageError("--show decides nothing", "leave it out, or the other options")
        raise UsageError("this option needs the ID of an approval", "`peer approve` lists them")
    if reason and not deny:
        raise UsageError("--reason explains a denial; add --deny")
    if is_changed and deny:
        raise UsageError("--deny changes no field and adds no rule; leave out the other options")
    queue = _ApprovalQueue(invocation, passphrase_file)
    if not ids:
        _print_list(invocation, queue, include_all=include_all, is_full=show)
        return
    approvals = queue.find(ids)
    if show:
        documents = [*map(_to_json, approvals)]
        lines = _format_list(approvals, is_full=True)
        output.print_result(invocation, documents if ids[1:] else documents[0], lambda: lines)
        return
    reason = parse_line(reason, "the reason")
    terms = DecisionOptions(max_fields=max_fields, any_fields=any_fields)
    choices = []
    for approval in approvals:
        options = replace(terms, corrections=parse_assignments(approval.fields, assignments))
        queue.check(approval, options, approve=not deny, always=always, edit=edit)
        choices.append((approval, options))
    choices = [(each, queue.ask(each, options, always, edit)) for each, options in choices]
    _run_decisions(invocation, queue, choices, not deny, reason, always, is_list=len(ids) > 1)


class _ApprovalQueue:
    """The approvals of the selected `peer`, and of the steward's mailbox if that is another."""

    def __init__(self, invocation: Invocation, passphrase_file: str | None) -> None:
        self.peer = invocation.open_context()
        self._is_mailbox = get_authorization(self.peer).is_mailbox
        # `--as` names the peer here, and would otherwise be taken for the steward's name.
        self._steward_invocation = invocation
        if not self._is_mailbox:
            share = self.peer.identity.share
            self._steward_invocation = Invocation(
                home=invocation.home, network=share, name=None, json=invocation.json
            )
        self._open_signing: Callable[[], SigningSession] = cache(
            lambda: open_signing(self._steward_invocation, passphrase_file)
        )
        self._open_steward = cache(lambda: open_steward(invocation, self.peer, passphrase_file))

    def _admits_here(self, approval: Approval) -> bool:
        """Return whether approving something means signing a new agent's admission here."""
        return is_admission(approval) and may_sign_for(self.peer, approval)

    @cached_property
    def _mailbox(self) -> LocalPeer | None:
        if self._is_mailbox:
            return self.peer
        with suppress(NotFoundError, UsageError):  # The home has no steward's key, or several.
            if identity := self._steward_invocation.steward_mailbox():
                mailbox = Peer(*identity, exit_on_hang=True).local
                return mailbox if get_authorization(mailbox).is_mailbox else None
        return None

    def combine(self, list_own: Callable[[LocalPeer], list[Approval]]) -> list[Approval]:
        """Return the peer's approvals, with the mailbox's version of those that need a steward."""
        own = list_own(self.peer)
        if self._mailbox is None or self._is_mailbox:
            return own
        received = [each for each in list_own(self._mailbox) if each.decider == "steward"]
        digests = {each.digest for each in received}
        return [each for each in own if each.digest not in digests] + received

    def find(self, ids: Sequence[str]) -> list[Approval]:
        """Return the approval with each ID, once, or raise the error of `select_approval`."""
        candidates = self.combine(list_decidable)
        approvals: list[Approval] = []
        for id in ids:
            try:
                approval = select_approval(candidates, id.lower())
            except SomaError as error:
                raise _mark_undecided(error) if ids[1:] else error from None
            if approval not in approvals:
                approvals.append(approval)
        return approvals

    def check(
        self,
        approval: Approval,
        options: DecisionOptions,
        *,
        approve: bool,
        always: bool,
        edit: bool,
    ) -> None:
        """Raise the error with which a decision is bound to fail, naming its approval."""
        try:
            check_decision(approval, approve=approve, always=always, options=options)
            if edit and not approval.is_correctable:
                raise UsageError("this approval cannot be corrected", "leave out --edit")
            if approval.decider == "steward":
                self._require_mailbox(approval)
                check_signable(approval)
            elif approve and self._admits_here(approval):
                require_user(self.peer.caller, "decide an approval")
                self._open_steward()  # A wrong passphrase must decide nothing.
        except SomaError as error:
            raise _mark_undecided(error, f"{format_id(approval)}: ") from None

    def _require_mailbox(self, approval: Approval) -> LocalPeer:
        is_received = approval.message_id or approval.obstacle  # A veto needs no message.
        if self._mailbox and (is_received or self._is_mailbox):
            return self._mailbox
        if self._mailbox:
            raise HumanNeededError("it has not reached the steward's peer", "run `peer tick --all`")
        try:
            steward = self._steward_invocation.steward()[1]
        except NotFoundError:
            raise HumanNeededError(suggest_decision(approval)) from None
        raise NotFoundError(
            f"steward {steward.name} has no peer in this home to receive approvals",
            f"run `peer join {quote_argument(steward.share)} --name {steward.name}`, "
            f"then `peer member admit {steward.name} --steward`",
        )

    def ask(
        self, approval: Approval, options: DecisionOptions, always: bool, edit: bool
    ) -> DecisionOptions:
        """Return the options with the user's edit, and with their answers about the rule."""
        if edit:
            path = get_draft_path(self.peer.folder or "", approval)
            try:
                corrections = edit_fields(path, approval, options.corrections)
                options = replace(options, corrections=corrections)
                check_decision(approval, approve=True, always=always, options=options)
            except UsageError as error:
                raise _mark_undecided(error, suffix=self.describe_draft(approval)) from None
        has_terms = options.max_fields or options.any_fields
        if always and approval.fields and not has_terms and is_terminal(sys.stdin):
            return ask_rule_terms(approval, options.corrections)
        return options

    def describe_draft(self, approval: Approval) -> str:
        """Return the end of an error that says where an edit is kept, or ""."""
        path = get_draft_path(self.peer.folder or "", approval)
        return f". --edit continues with {path}" if os.path.exists(path) else ""

    def decide(
        self, approval: Approval, options: DecisionOptions, approve: bool, reason: str, always: bool
    ) -> tuple[Row, list[str]]:
        """Decide an approval, and return the outcome as JSON and as lines."""
        if approval.decider == "steward":
            return self._sign(approval, approve, reason)
        if approve and self._admits_here(approval):
            return self._admit(approval)
        decided = decide(
            self.peer, approval, approve=approve, reason=reason, always=always, options=options
        )
        for name, slip in find_slips(approval.fields, options.corrections).items():
            label = label_field(approval.text, name)
            output.print_warning(output.Verbatim(f"{format_id(approval)}: in {label}, {slip}"))
        with suppress(OSError):
            os.remove(get_draft_path(self.peer.folder or "", approval))
        lines = [*_format_approval(decided, can_show=False)]
        return _to_json(decided), [*lines, *_format_notes(describe_next_step(decided))]

    def _admit(self, approval: Approval) -> tuple[Row, list[str]]:
        """Admit an agent at once. Its host learns of that from the roster, even if it is off."""
        signing = self._open_steward()
        assert signing is not None
        sign_admission(self.peer, signing, approval)
        note = f"{approval.agent} is admitted, and starts at the next sync of {approval.sender}"
        decided = replace(approval, state="approved", notes=(note,))
        return _to_json(decided), [*_format_approval(decided, can_show=False)]

    def _sign(self, approval: Approval, approve: bool, reason: str) -> tuple[Row, list[str]]:
        """Show a steward all of an approval, and sign the decision."""
        signing = self._open_signing()
        output.print_note("to be approved:" if approve else "to be denied:")
        for line in _format_approval(approval, is_full=True):
            output.print_line(line, err=True)  # Unlike `print_note`, this leaves commands alone.
        output.print_note(f"    valid once, for exactly this content: hash {approval.digest}")
        mailbox = self._require_mailbox(approval)
        is_new = sign_decision(signing, mailbox, approval, approve=approve, reason=reason)
        state = "approved" if approve else "denied"
        line = f"{format_id(approval)} is {state if is_new else f'already {state}'}; "
        line += f"{approval.sender} sees the decision at its next tick"
        if not (approve or approval.obstacle):
            line += ", unless the item has already been sent"
        return _to_json(approval) | {"state": state, "reason": reason, "changed": is_new}, [line]


def _mark_undecided(error: SomaError, prefix: str = "", suffix: str = "") -> SomaError:
    """Return an error whose message says that the command has had no effect."""
    error.args = (f"nothing was decided: {prefix}{error}{suffix}",)
    return error


def _run_decisions(
    invocation: Invocation,
    queue: _ApprovalQueue,
    choices: Sequence[tuple[Approval, DecisionOptions]],
    approve: bool,
    reason: str,
    always: bool,
    *,
    is_list: bool,
) -> None:
    """Decide each approval, even if an earlier one fails, and print every outcome."""
    documents: list[Row] = []
    lines: list[str] = []
    errors: list[SomaError] = []
    for approval, options in choices:
        try:
            document, outcome = queue.decide(approval, options, approve, reason, always)
        except SomaError as error:
            error.args = (f"{error}{queue.describe_draft(approval)}",)
            if not is_list:
                raise
            errors.append(error)
            document = _to_json(approval) | {"error": str(error)}
            outcome = [f"{output.bold(format_id(approval))}  failed", *_format_notes(str(error))]
        documents.append(document)
        lines += outcome
    output.print_committed(invocation, documents if is_list else documents[0], lambda: lines)
    if any(approval.kind in (CALL, RULE_KIND) for approval, _ in choices):
        with suppress(SomaError):  # Otherwise the call or the copy waits for the next tick.
            tick_unattended_agents(queue.peer)
    if errors:
        output.print_warning(f"{len(errors)} of {len(choices)} decisions failed")
        raise click.exceptions.Exit(errors[0].exit_code)


def _to_json(approval: Approval) -> Row:
    return approval.to_json() | {"id": format_id(approval)}


def _print_list(
    invocation: Invocation, queue: _ApprovalQueue, *, include_all: bool, is_full: bool
) -> None:
    """Print the open and invalid approvals, or all. With `--as`, print only that peer's."""
    if invocation.is_name_explicit:
        approvals = describe_approvals(queue.peer)
    else:
        approvals = queue.combine(describe_approvals)
    listed = [each for each in approvals if include_all or each.state in ("open", "invalid")]

    def format_lines() -> Iterator[str]:
        yield from _format_list(listed, is_full=is_full) if listed else ["No pending approvals"]
        if not include_all and (count := sum(map(is_rule, approvals))):
            rules = format_count(count, "rule allows", "rules allow")
            yield output.dim(f"{rules} calls without asking; see `peer approve --all`")

    output.print_result(invocation, [*map(_to_json, listed)], format_lines)
    for name in list_moving_agents_with_calls(queue.peer):
        output.print_warning(
            f"the waiting calls of {name} are not listed, because its move is unfinished; "
            f"to finish it, run `peer member admit {name}`, then `peer tick --all`"
        )


def _format_list(approvals: Sequence[Approval], *, is_full: bool) -> Iterator[str]:
    """Yield each approval with the commands that decide it."""
    for approval in approvals:
        yield from _format_approval(approval, is_full=is_full)
        command = f"peer approve {format_id(approval)}"
        if is_rule(approval):
            yield from _wrap(f"    to revoke it, run `{command} --deny`")
        elif approval.state == "open":
            yield from _wrap(f"    {output.sanitize_line(suggest_decision(approval))}")
            if approval.is_correctable and not approval.obstacle:
                yield "    to correct it, add --edit or --set FIELD=VALUE"
            if (scope := approval.details.get("lasting")) and not approval.obstacle:
                scope = output.sanitize_line(scope)
                yield from _wrap(f"    to approve {scope}, run `{command} --always`")


def _format_approval(
    approval: Approval, *, is_full: bool = False, can_show: bool = True
) -> Iterator[str]:
    """Yield an approval with its content, which is folded unless `is_full`.

    Args:
        approval: The approval.
        is_full: Whether to leave nothing out.
        can_show: Whether `--show` will find it, so that it can be suggested.
    """
    id, state = format_id(approval), "rule" if is_rule(approval) else approval.state
    state = output.bold(state) if state == "open" else state
    yield f"{output.bold(id)}  {state}  {output.sanitize_line(approval.summary)}"
    columns = (output.get_terminal_width() or DEFAULT_COLUMNS) - len(output.MARGIN)
    show_command, is_folded = complete_hints(f"peer approve {id} --show"), False
    if approval.fields or is_rule(approval):
        rows, is_folded = format_call_rows(approval, columns, is_full=is_full or is_rule(approval))
        yield from (output.MARGIN + row for row in rows)
    elif approval.text:
        is_preview = approval.decider == "steward" and not is_full  # It is whole before signing.
        max_lines = PREVIEW_LINES if is_preview else None
        yield from format_quoted_text(approval.text, max_lines, show_command)
    context, is_context_folded = list_context(approval, columns, is_full=is_full)
    for heading, rows in context:
        yield output.dim(f"    {heading}")
        yield from (output.MARGIN + row for row in rows)
    reason = approval.reason and f"reason: {approval.reason}"
    is_lasting = approval.is_lasting and approval.state == "approved" and approval.kind != CALL
    scope = approval.details.get("lasting") if is_lasting else None
    lasting = scope and f"approved for good: {scope}; `peer approve {id} --deny` ends that"
    yield from _format_notes(*filter(None, (reason, lasting, approval.signed, *approval.notes)))
    if (is_folded or is_context_folded) and can_show:
        yield from _wrap(f"    part of it is not shown; to read all, run `{show_command}`")


def _format_notes(*notes: str) -> Iterator[str]:
    for note in filter(None, notes):
        yield from _wrap(output.dim(f"    {output.sanitize_line(note)}"))


def _wrap(line: str) -> Iterator[str]:
    """Yield a statement of this program within the width that the fields have."""
    columns = output.get_terminal_width() or DEFAULT_COLUMNS
    return map(output.Verbatim, wrap_advice(complete_hints(line), columns))
