"""Decide whether a message of the user is a command, and run it or pass it on to an agent.

Extensions add commands through operations and `ChatHooks.list_commands`. No command signs.
"""

from __future__ import annotations

import re
from difflib import get_close_matches

from peer.agents.requests.board import load_board
from peer.agents.status import AgentSummary, list_agents
from peer.bus.mail.replies import send_reply
from peer.bus.mail.sender import find_message
from peer.channels.bots.base import Event
from peer.channels.formatting import Reference, format_reply, parse_reference
from peer.channels.notification import ChatCommand, ChatHooks
from peer.channels.progress import Chat, Outcome
from peer.home.extension_points import list_hooks
from peer.home.text import format_count, format_known_cost, one_line
from peer.interfaces.chat import approvals, corrections, drafts, operation_commands, people, rules
from peer.interfaces.conversation import control_agents, describe_sent
from peer.interfaces.formatting.status import format_request_counts
from peer.interfaces.request_commands import (
    ARGUMENTS,
    find_joinable_request,
    reply_if_task,
    run_requests_command,
)
from peer.interfaces.views.action_items import list_action_items
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import UsageError
from soma_protocol.messages import ControlAction

# The arguments and the summary of each built-in command.
_OWN_COMMANDS = {
    "/ask": ("AGENT [TEXT]", "Talk to another agent."),
    "/status": ("", "Show what needs you, and your agents."),
    "/requests": (ARGUMENTS, "Show the open work, or cancel or retry an item."),
    "/approve": ("[ID ...]", "Show the approvals that wait, to decide several at once."),
    "/rules": ("[AGENT]", "Show what agents may change unasked, or revoke it."),
    "/cancel": ("[AGENT]", "End the current turn of all agents, or of one."),
    "/stop": ("[AGENT]", "Cancel, and pause an agent whose next message waits."),
    "/pause": ("[AGENT]", "Pause the agents on all your machines, or one."),
    "/resume": ("[AGENT]", "Let them work again."),
    "/reply": ("ID TEXT", "Reply to a message, or to open work."),
    "/help": ("", "List the commands."),
}
_ALIASES = {"/start": "/help", "/approvals": "/approve", "/deny": "/approve"}
_ACTIONS: dict[str, ControlAction] = {"/cancel": "cancel", "/pause": "pause", "/resume": "resume"}
_COMMAND = re.compile(r"\s*(/\w+)(?:@\w+)?(?:\s+|$)(.*)", re.DOTALL)
_STYLED_ADDRESSEE = re.compile(r"(?s)\s*([*`]*)(/ask|/reply)\1 +([*`]*)([\w.-]+)\3(\s.*)")
_MIN_COMMAND_SIMILARITY = 0.8
_MAX_STATUS_ITEMS = 5
_MAX_STATUS_LINE_CHARS = 300  # A reason ends with its fix.


def handle_message(chat: Chat, event: Event, outcome: Outcome) -> None:
    """Apply a message and commit its outcome. Raise `SomaError` if it is refused."""
    reference = parse_reference(event.replied_text)
    is_command = not event.is_forwarded and (
        _COMMAND.fullmatch(event.text) is not None or _get_word(event) == "stop"
    )
    if corrections.handle_text(chat, event, reference, outcome, is_command=is_command):
        return
    # A command or an ID that was copied from a message may have brought its style along.
    if not is_command or event.marked_text.split()[:2] == event.text.split()[:2]:
        event = event._replace(text=event.marked_text or event.text)
    elif styled := _STYLED_ADDRESSEE.fullmatch(event.marked_text):
        event = event._replace(text=styled.expand(r"\2 \4\5"))
    if event.is_forwarded:
        drafts.add_draft(chat, event, outcome, Reference(reference.agent))
        return
    match = _COMMAND.fullmatch(event.text) or _COMMAND.fullmatch(_expand(chat, event, reference))
    if match is None or _is_path(match, reference):
        drafts.add_draft(chat, event, outcome, reference)
        return
    word = _ALIASES.get(match[1].lower(), match[1].lower())
    event = event._replace(text=match[2].strip())
    if word in ("/ask", "/cancel", "/stop") and chat.load().prompts:
        chat.save(prompts={})  # The user has turned away from a correction.
    if chat.person and word not in people.SHARED_COMMANDS:
        people.run_command(chat, word, event.text, outcome)
        return
    if word in ("/ask", "/reply"):
        _write(chat, word, event, outcome)
        return
    _refuse_files(event)
    if word == "/approve":
        approvals.show_approvals(chat, event.text.lower().replace(",", " ").split(), outcome)
    elif word == "/rules":
        outcome.commit(rules.format_rules(chat, event.text.lower()))
    else:
        outcome.commit(format_reply(_run_command(chat, word, event, outcome)))


def _is_path(match: re.Match[str], reference: Reference) -> bool:
    """Return whether a text such as `/tmp is full` is neither a command nor a misspelt one."""
    word = match[1].lower()
    if word in _OWN_COMMANDS or not (match[2].strip() or reference.agent):
        return False
    commands = [*_list_usages(), *_ALIASES, *_list_operations()]
    return not get_close_matches(word, commands, cutoff=_MIN_COMMAND_SIMILARITY)


def _get_word(event: Event) -> str:
    return "" if event.files else event.text.strip(" \n.!").lower()


def _expand(chat: Chat, event: Event, reference: Reference) -> str:
    """Return the command that a text without one stands for, or ""."""
    word = _get_word(event)
    if reference.command:
        return f"{reference.command} {event.text}"
    if word == "stop":
        return f"/stop {reference.agent}"
    if reference.agent:  # Any other word may be the answer to a question.
        return ""
    if word in ("status", "requests", "help"):  # These change nothing, unlike "cancel" or "resume".
        return f"/{word}"
    is_choice = drafts.list_unaddressed(chat) and word in get_authorization(chat.peer).list_agents()
    return f"/ask {word}" if is_choice else ""


def _refuse_files(event: Event) -> None:
    if event.files:
        raise UsageError("only a message to an agent can have files", "send it without them")


def _write(chat: Chat, word: str, event: Event, outcome: Outcome) -> None:
    """Run `/ask` or `/reply`."""
    peer = chat.peer
    target, text, *_ = *re.split(r"[^\S\n]*\n|\s+", event.text, maxsplit=1), ""
    target = target.lower().strip("@#:,")
    event = event._replace(text=text)
    has_content = bool(text or event.files)
    if not target or (word == "/reply" and not has_content):
        raise UsageError(f"send {word} {_OWN_COMMANDS[word][0]}")
    if not has_content:
        drafts.choose_agent(chat, outcome, target, drafts.list_unaddressed(chat))
        return
    if word == "/ask":
        drafts.add_draft(chat, event, outcome, Reference(target))
        return
    message = find_message(peer, target)
    if message is None or message.is_local:
        has_files = bool(event.files)
        if reply := reply_if_task(peer, target, text, has_files=has_files, chat_message=event.id):
            outcome.commit(format_reply(reply))
            return
        request = find_joinable_request(peer, target)
        drafts.add_draft(chat, event, outcome, Reference(request.agent, request.id))
        return
    author = peer.short_name(message.author)
    if get_authorization(peer).get_host(author):
        drafts.add_draft(chat, event, outcome, Reference(author, target))
        return
    _refuse_files(event)
    queued = format_reply(f"To {author}: Queued.")
    sent = send_reply(peer, target, text, in_transaction=lambda: outcome.commit(queued))
    omission = "" if event.quote in ("", event.replied_text) else "\nThe quote was left out."
    outcome.commit(format_reply(f"To {author}: {describe_sent(peer, sent)}{omission}"))


def _run_command(chat: Chat, word: str, event: Event, outcome: Outcome) -> str:
    """Run a command whose arguments are an event's text, and return the reply."""

    def mark_begun() -> None:
        """Keep a kill from repeating a command that would then affect other work."""
        advice = "Check /status, and send it again if it had no effect."
        outcome.commit(format_reply(f"A restart interrupted {word}. {advice}"))

    if word == "/cancel" and _is_task_id(chat, event.text):
        word = "/task_cancel"
    if word == "/status":
        return _format_status(chat)
    if word == "/requests":
        return run_requests_command(chat.peer, event.text, mark_begun, event.id)
    if word in ("/cancel", "/stop"):
        mark_begun()
    if word == "/stop":
        return _stop(chat, event.text.lower().split())
    if word in _ACTIONS:
        return _control(chat, _ACTIONS[word], event.text.lower().split())
    if command := _list_added_commands().get(word):
        if bool(event.text) != bool(command.arguments):
            raise UsageError(" ".join(["send", word, *command.arguments]))
        return command.run(chat.peer, event.text, event.id)
    if operation := _list_operations().get(word):
        text = f"{word} {event.text}"
        return operation_commands.run_operation(chat.peer, operation, text, event.id, mark_begun)
    refusal = "There is no such command. To send this to an agent, put /ask AGENT before it.\n\n"
    return ("" if word == "/help" else refusal) + _format_help()


def _is_task_id(chat: Chat, arguments: str) -> bool:
    return (
        re.match(r"[a-z2-7]{8,}(\s|$)", arguments) is not None
        and arguments.split(maxsplit=1)[0] not in get_authorization(chat.peer).list_agents()
        and "/task_cancel" in _list_operations()
    )


def _stop(chat: Chat, names: list[str]) -> str:
    """Cancel turns, without letting the messages that wait behind them start the next ones."""
    queued = [
        agent.name
        for agent in list_agents(chat.peer)
        if agent.waiting_messages and (not names or agent.name in names)
    ]
    lines = [f"More messages wait, so: {_control(chat, 'pause', queued)}"] if queued else []
    return "\n\n".join([_control(chat, "cancel", names), *lines])


def _control(chat: Chat, action: ControlAction, names: list[str]) -> str:
    """Pause, resume or cancel, and describe the outcomes, the unconfirmed ones first."""
    outcomes = control_agents(chat.peer, action, names or None)
    lines = [f"! {each.text}" for each in outcomes if not each.is_confirmed]
    lines += [each.text for each in outcomes if each.is_confirmed]
    lines = lines or ["You have no agent."]
    if action == "cancel":
        waiting = chat.load().drafts
        kept = [draft for draft in waiting if names and draft.agent not in names]
        if count := len(waiting) - len(kept):
            chat.save(drafts=kept)
            lines.append(f"Discarded {format_count(count, 'unsent message')}.")
        lines.append("Only /pause keeps routines and messages from starting turns.")
    if action == "pause" and any(each.is_applied or each.order_id for each in outcomes):
        lines.append("Continue with /resume.")
    if action != "resume" and not names:
        lines += filter(None, [_describe_open_tasks(chat)])
    return "\n".join(lines)


def _describe_open_tasks(chat: Chat) -> str:
    """Return a sentence on the tasks of all machines, which go on when the agents stop, or ""."""
    count = sum(task.state != "failed" for task in load_board(chat.peer, kind="task").requests)
    subject = format_count(count, "task is", "tasks are")
    return f"{subject} still open; see /requests." if count else ""


def _format_status(chat: Chat) -> str:
    items = [
        item
        for item in list_action_items(chat.peer)
        if item.needs_user or item.severity == "warn"
        if item.kind != "agent_message"  # Unread mail, which comes to this chat anyway.
    ]
    items.sort(key=lambda item: not item.needs_user)
    lines = [f"! {one_line(item.text, _MAX_STATUS_LINE_CHARS)}" for item in items]
    if omitted := lines[_MAX_STATUS_ITEMS:]:
        lines[_MAX_STATUS_ITEMS:] = [f"and {len(omitted)} more; see `peer status attention`"]
    sections = ["\n".join(lines), *map(_describe_agent, list_agents(chat.peer))]
    sections.append(_describe_open_tasks(chat))
    if agent := chat.load().agent:
        sections.append(f"You last wrote to {agent}.")
    return "\n\n".join(filter(None, sections)) or "You have no agent."


def _describe_agent(agent: AgentSummary) -> str:
    lines = [f"{agent.name} on {agent.machine}: {agent.state}"]
    if agent.reason:
        lines.append(one_line(agent.reason, _MAX_STATUS_LINE_CHARS))
    if counts := format_request_counts(agent):
        lines.append(f"/requests: {counts}")
    if agent.daily_cost or agent.has_unknown_cost:
        cost = format_known_cost(agent.daily_cost, agent.has_unknown_cost)
        lines.append(f"cost in 24 hours: {cost}")
    return "\n".join(lines)


def _list_added_commands() -> dict[str, ChatCommand]:
    return {
        word: command
        for hooks in list_hooks(ChatHooks)
        for word, command in hooks.list_commands().items()
    }


def _list_operations() -> dict[str, operation_commands.ChatOperation]:
    taken = {*_OWN_COMMANDS, *_ALIASES, *_list_added_commands()}
    return operation_commands.list_chat_operations(taken)


def _list_usages() -> dict[str, tuple[str, str]]:
    added = _list_added_commands().items()
    return _OWN_COMMANDS | {word: (" ".join(each.arguments), each.summary) for word, each in added}


def list_menu() -> dict[str, str]:
    """Return the summary of each everyday command, by its name without the slash."""
    return {word[1:]: summary for word, (_, summary) in _list_usages().items() if word != "/reply"}


def _format_help() -> str:
    return "\n".join(
        [
            "Write or send files to continue with the last agent. Each message starts a request, "
            "unless it is a reply or answers a question. “stop” needs no slash.\n",
            *(
                f"{word} {arguments}".strip() + f": {summary}"
                for word, (arguments, summary) in _list_usages().items()
            ),
            *operation_commands.describe_operations(_list_operations()),
            "\nButtons decide and correct approvals. New rights need a terminal.",
        ]
    )
