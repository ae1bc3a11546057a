"""Ask for the terms of a new rule, and list and revoke rules (PHONE-7).

The answers so far are in the chat's `Progress`, because a limit is typed. Each button has a hash of
them, so that an old message cannot combine with a newer one. A text that answers one of these
questions is a limit, and never a correction of the call.
"""

from __future__ import annotations

from peer.bus.mail.approvals import (
    build_decision,
    decide_shown_approval,
    describe_outcome,
)
from peer.channels.approval_messages import (
    encode_step,
    format_dialog_tag,
    hash_corrections,
    hash_field,
    hash_name,
    identify_approval,
)
from peer.channels.bots.base import MAX_BUTTONS, Button, OutgoingMessage
from peer.channels.formatting import format_reply
from peer.channels.progress import Chat, Outcome
from peer.home.text import one_line
from peer.interfaces.chat import approvals
from peer.interfaces.rule_terms import ANY, EXACT, RuleDraft
from peer.trust.approvals.decisions import list_rules
from peer.trust.approvals.fields import format_value, is_number
from peer.trust.approvals.kinds import format_id
from peer.trust.approvals.presentation import escape_line, parse_assignments
from peer.trust.approvals.store import Approval
from soma_protocol.errors import UsageError


def continue_rule(chat: Chat, approval: Approval, argument: str, outcome: Outcome) -> None:
    """Apply the press of Always, whose argument is "", or of a button of `_ask`."""
    draft = _load_draft(chat, approval)
    choice, _, revision = argument.partition(".")
    name = draft.next_name
    footer = ""
    if not argument:
        draft = draft._replace(terms={})
    elif revision != hash_corrections(draft.terms):
        footer = "That button was out of date, and did nothing. Continue here."
    elif name is None:
        decision = build_decision(approval, draft.options, approve=True, always=True)
        approvals.decide_and_reply(chat, approval.sender, decision, outcome)
        return
    elif choice == "rest":
        draft = draft._replace(terms=dict.fromkeys(draft.fields, EXACT) | dict(draft.terms))
    else:
        draft = draft.answer(name, format_value(draft.fields[name]) if choice == "max" else choice)
    _ask(chat, draft, outcome, footer)


def answer_question(
    chat: Chat, approval: Approval, question_hash: str, text: str, outcome: Outcome
) -> bool:
    """Take a text as a limit and return True, unless the hash stands for no message of `_ask`."""
    questions = {hash_field(approval, _name_question(name)): name for name in approval.fields}
    if chat.person or question_hash not in (*questions, hash_field(approval, _name_question(None))):
        return False
    draft, footer = _load_draft(chat, approval), ""
    name, limit = questions.get(question_hash), text
    if "=" in text:
        [(name, limit)] = parse_assignments(approval.fields, [text]).items()
    try:
        if name is None or name not in draft.fields:
            raise UsageError("it is no limit of a field", "use the buttons, or send FIELD=NUMBER")
        draft = draft.answer(name, limit.strip())
    except UsageError as error:
        footer = f"Your message was not used, and went to no agent: {error}."
    _ask(chat, draft, outcome, footer)
    return True


def _load_draft(chat: Chat, approval: Approval) -> RuleDraft:
    terms = chat.load().terms.get(identify_approval(approval), {})
    return RuleDraft(approval, approvals.load_corrections(chat, approval), terms)


def _name_question(name: str | None) -> str:
    """Return the name of the prompt for a field's term, or for the complete rule."""
    return f"\0term of {name!r}"


def _ask(chat: Chat, draft: RuleDraft, outcome: Outcome, footer: str) -> None:
    """Store a draft, and ask about its next field, or else show the complete rule."""
    approval, name = draft.approval, draft.next_name
    if obstacle := approvals.find_chat_obstacle(chat, approval, draft.corrections):
        raise UsageError(obstacle)
    if name is None:
        text, choices = draft.describe(), {"Approve and add the rule": "add"}
    else:
        text, choices = _format_question(draft, name), {"Exactly this": EXACT}
        choices |= {"Up to this": "max"} if is_number(draft.fields[name]) else {}
        choices |= {"Anything": ANY} | ({"The rest exactly": "rest"} if draft.terms else {})
    arguments = {
        label: f"{each}.{hash_corrections(draft.terms)}" for label, each in choices.items()
    }
    buttons = [
        Button(label, encode_step("r", approval, draft.corrections, argument))
        for label, argument in arguments.items()
    ]
    buttons.append(Button("Go back", encode_step("show", approval, draft.corrections)))
    header = f"{format_dialog_tag(approval, _name_question(name))} A new rule"
    keys = {*map(identify_approval, approvals.list_open(chat))}
    terms = {key: answers for key, answers in chat.load().terms.items() if key in keys}
    outcome.commit(
        OutgoingMessage(text, buttons=buttons, header=header, footer=footer, is_numbered=True),
        terms=terms | {identify_approval(approval): draft.terms},
        prompts=approvals.add_prompt(chat, approval, hash_field(approval, _name_question(name))),
    )


def _format_question(draft: RuleDraft, name: str) -> str:
    title = one_line(escape_line(draft.approval.text.partition("\n")[0]), 200)
    lines = [f"Approve this, and from now on {escape_line(draft.approval.details['lasting'])}:"]
    lines.append(f"| {title}")
    for answered, term in draft.terms.items():
        phrases = {EXACT: f"exactly {draft.preview_value(answered)}", ANY: "anything"}
        lines.append(f"{draft.format_label(answered)}: {phrases.get(term, f'up to {term}')}")
    label, value = draft.format_label(name), draft.preview_value(name)
    lines += ["", f"What may the field {label} be in later calls? It is now {value}"]
    if is_number(draft.fields[name]):
        lines.append("For another limit, send the number. That does not change this call.")
    return "\n".join(lines)


def format_rules(chat: Chat, selector: str) -> OutgoingMessage:
    """Return the list of all rules, or of those with an agent or an ID, with their buttons."""
    rules = [
        rule for rule in list_rules(chat.peer) if selector in ("", rule.agent, format_id(rule))
    ]
    if not rules:
        subject = (
            f"There is no rule for {one_line(selector, 40)}" if selector else "There is no rule"
        )
        return format_reply(f"{subject}. To add one, press Always below an approval.")
    sections = []
    for rule in rules:
        lines = [f"{format_id(rule)} on {rule.sender}: {rule.summary}", f"| {rule.text}"]
        sections.append("\n".join(map(escape_line, [*lines, *rule.notes])))
    revocable = [rule for rule in rules if rule.state == "approved"]
    if len(revocable) > MAX_BUTTONS:
        sections.append(f"The first {MAX_BUTTONS} have a button. For another, send /rules ID.")
    buttons = [
        Button(f"Revoke {format_id(rule)}", f"revoke:{rule.id}:{hash_name(rule.sender)}")
        for rule in revocable[:MAX_BUTTONS]
    ]
    text = "\n\n".join(sections)
    return OutgoingMessage(text, buttons=buttons, header="Rules", is_numbered=True)


def revoke_rule(chat: Chat, rule_id: str, host_hash: str, outcome: Outcome) -> None:
    """Revoke a rule, or ask its host to. Raise `SomaError` if that is refused."""
    for rule in list_rules(chat.peer):
        if (rule.id, hash_name(rule.sender)) == (rule_id, host_hash):
            break
    else:
        outcome.commit(format_reply("This rule is already revoked, or has changed. See /rules."))
        return
    on_its_way = format_reply(
        f"Your revocation of {format_id(rule)} is on its way. "
        f"The rule applies until {rule.sender} confirms it here."
    )
    decision = build_decision(rule, approve=False)
    if revoked := decide_shown_approval(
        chat.peer, rule.sender, decision, lambda: outcome.commit(on_its_way)
    ):
        outcome.commit(format_reply(describe_outcome(revoked)))
