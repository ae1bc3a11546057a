"""`peer send`: send a message to named peers or to all."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Annotated

from peer.bus.mail.reachability import refresh_if_reachable
from peer.bus.mail.recipients import is_own_address, is_own_audience
from peer.bus.mail.send import Kind, Sent, build_message_body, send_items, validate_body
from peer.bus.mail.wake_report import explain_sent
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.validation import blame_field
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Files, Param, Topics, parse_id
from peer.interfaces.sending import open_files, report_sent
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import read_local_documents
from peer.trust.governance.squads import is_squad_address, list_squad_addressees
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Body, Note, Question
from soma_protocol.page import ALL
from soma_protocol.records import replace


@operation(
    "send",
    callers=("agent", "outsider", "form"),
    publishes=True,
    examples=[
        'peer send librarian "hello"',
        'peer send --as core librarian,scout "hello" --priority 3',
        'peer send scout "the nightly build is broken" --priority 0',
        'peer send librarian/shop "is the migration merged?" --kind question',
        "peer send all --file news.txt",
        'peer send cleaners "Who can do Friday?" --kind question --open',
        'peer send librarian "the figures" --attach figures.csv',
    ],
)
def send(
    peer: LocalPeer,
    to: Annotated[
        str | Iterable[str], Param(hint="Peers or squads, separated by commas, or `all`.")
    ],
    text: Annotated[str | Body | Sequence[str | Body], Param(is_text=True)],
    *,
    kind: Kind = "note",
    topics: Topics = (),
    reply_to: Annotated[str | None, Param(metavar="ID", parse=parse_id)] = None,
    priority: Annotated[int | None, Param(bounds=(0, 4), hint="")] = None,
    goal: Annotated[str, Param(metavar="ID")] = "",
    project: Annotated[str, Param(metavar="NAME")] = "",
    after: Annotated[Sequence[str] | None, Param(metavar="ID")] = (),
    is_offer: Annotated[
        bool,
        Param(
            option="--open",
            label="Offer",
            hint="The first member of a squad or of `all` that claims the question gets it.",
        ),
    ] = False,
    attach: Files = (),
    encrypt: bool = False,
) -> Result[Sent]:
    """Send TEXT to the comma-separated peers or squads TO, or to `all`.

    A squad's question goes to one live member, and any other message to each. `core@plant.eu` is
    in a linked cluster, and `core/shop` is a session. You are notified if a message is not
    received within a week, or before it expires.

    Note: The message is delivered at once if the shared folder is reachable, and otherwise by a
    later tick.

    Args:
        kind: Kind of message.
        topics: Topic of a question.
        reply_to: ID of the message to reply to.
        priority: From 0 (most urgent) to 4; by default 2, or in a turn that of its request.
        goal: The charter's goal that a question serves.
        project: Book its cost to this client.
        after: Await this request or task, and its result.
        is_offer: Offer a question to a squad or to all, for `peer request take`.
        attach: Attach a file.
        encrypt: Allow credentials, but only to named peers on an encrypted network.

    Returns:
        The outcome. In Python, `text` may also be a body such as `Note`, or a list of texts or
        bodies, which is much faster than one call for each. `ids` has one entry for each copy.

    Raises:
        NotFoundError: A recipient, or a session of this peer, is unknown.
        HumanNeededError: The peer is paused or halted.
        UsageError: An argument is invalid, or a file cannot be attached. Nothing is stored then.
    """
    names = _split_recipients(to)
    if topics and kind != "question":
        raise UsageError(
            "--topic requires --kind question; to publish an insight, use `peer knowledge add`"
        )
    texts = text if isinstance(text, Sequence) and not isinstance(text, str) else [text]
    if not texts:
        raise UsageError("no message to send; pass at least one text")
    if not all(isinstance(each, str) for each in texts):
        require_user(peer.caller, "send a prepared body instead of a text")
    with blame_field("text"):
        bodies = [
            build_message_body(kind, each, topics) if isinstance(each, str) else validate_body(each)
            for each in texts
        ]
    if goal:
        bodies = [_name_goal(peer, body, goal) for body in bodies]
    known = {ALL, *get_authorization(peer).active_members}
    if any(name not in known and not is_own_address(peer, name) for name in names):
        refresh_if_reachable(peer)  # It may name a squad that is newer than the last tick.
    if project:
        bodies = [_name_project(peer, names, body, project) for body in bodies]
    with blame_field("reply_to"):
        parent = peer.home.messages.get(reply_to) if reply_to else None
    send_to = partial(
        send_items,
        peer,
        bodies=bodies,
        priority=priority,
        re=parent.id if parent else None,
        thread=parent.thread if parent else None,
        files=open_files(peer, attach),
        encrypt=encrypt,
    )
    is_question = any(isinstance(body, Question) for body in bodies)
    if after or is_offer or (is_question and any(is_squad_address(peer, name) for name in names)):
        if not all(isinstance(body, Question) for body in bodies):
            raise UsageError("only a question can wait or be offered", "add --kind question")
        with blame_field("after"):
            after_ids = [parse_id(id.strip()) for each in after or () for id in each.split(",")]
        return _submit(peer, names, after_ids, is_offer, send_to)
    sent = send_to([member for name in names for member in _expand_squad(peer, name)])
    return report_sent(sent, explain=lambda: explain_sent(peer, sent, is_reply=bool(parent)))


@blame_field("to")
def _split_recipients(to: str | Iterable[str]) -> list[str]:
    names = [name.strip() for name in to.split(",")] if isinstance(to, str) else list(to)
    if not all(names):
        raise UsageError("a recipient's name is empty; use the form core,librarian")
    if "all" in names and len(names) > 1:
        raise UsageError("`all` already includes every peer; remove the other recipients")
    return names


@blame_field("to")
def _expand_squad(peer: LocalPeer, name: str) -> list[str]:
    if not is_squad_address(peer, name):
        return [name]
    if members := [each for each in list_squad_addressees(peer, name) if each != peer.address]:
        return members
    raise UsageError(f"the squad {name} has no other member", f"run `peer squad add {name} NAME`")


def _submit(
    peer: LocalPeer,
    names: list[str],
    after: Sequence[str],
    is_offer: bool,
    send_to: Callable[..., Sent],
) -> Result[Sent]:
    from peer.agents.requests.submission import build_terms, dispatch
    from peer.service.tick.receiving import fetch_presence

    with blame_field("to"):
        terms = build_terms(peer, names, after, is_offer=is_offer)
    stored = send_to(names, terms=terms)
    fetch_presence(peer)  # The stored heartbeats may be older than the members' pauses.
    sent = dispatch(peer, stored)
    return report_sent(sent, explain=lambda: explain_sent(peer, sent))


@blame_field("goal")
def _name_goal(peer: LocalPeer, body: Body, goal: str) -> Question:
    if not isinstance(body, Question):
        raise UsageError("only a question can serve a goal", "add --kind question")
    read_local_documents(peer)  # The goal may have been added since the last tick.
    known = [each.id for each in get_authorization(peer).policy.goals]
    if goal not in known:
        remedy = f"choose from {', '.join(known)}" if known else "see `peer charter goal add`"
        raise NotFoundError(f"the charter has no goal {goal[:40]!r}", remedy)
    return replace(body, goal=goal)


@blame_field("project")
def _name_project(peer: LocalPeer, names: Sequence[str], body: Body, project: str) -> Body:
    if not isinstance(body, Question | Note):
        raise UsageError("only a note or a question has a project", "leave out --project")
    name = project.strip()
    if not (name and name.isprintable()) or len(name) > limits.project_chars_max:
        raise UsageError(
            "the project's name is invalid",
            f"give one line of 1 to {limits.project_chars_max} characters",
        )
    if not is_own_audience(peer, names):
        raise UsageError(
            "a project's name stays with your own agents and machines",
            "send it only to those, or leave out --project",
        )
    return replace(body, project=name)
