"""The pages: each function asks a peer for what one shows, and names its template.

Rules: what is shown comes from the calls that `--json` prints. A template escapes everything, and
what somebody else wrote stands behind a line there. The first sentence of a page is its title, the
worst first. Not here: what a form does (`actions`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from peer.api.peer import Peer
from peer.core.clock import SystemEntropy
from peer.core.text import Row
from peer.governance.authorization import get_authorization
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.stewards.describe import format_key_fingerprint
from peer.views.models import Neighbour, Notice, Status
from peer.web import charts, filters, stewards, tasks
from peer.web.models import FormResult, Page, PageBuilder, PageRequest
from peer.web.topology import build_topology
from soma_protocol import HOUR_MS, canonical
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

MENU = (
    ("/", "Now"),
    ("/messages", "Messages"),
    ("/tasks", "Tasks"),
    ("/knowledge", "Knowledge"),
    ("/network", "Network"),
    ("/spending", "Spending"),
)
VISIT_GAP_MS = 4 * HOUR_MS  # looks with less between them are one visit
MAX_LISTED_PEERS = 12  # peers by name; of more only those that are not well
MAX_TOPICS = 30
MAX_OPINIONS_PER_SIDE = 8
MAX_THREAD_MESSAGES = 100
CLAIM_KINDS = ("insight", "answer")
_OPINION_LABELS = {
    "claims": "claims it",
    "supports": "vouches for it",
    "refutes": "disputes it",
    "supersedes": "replaced it",
}
_OPPOSING_LINKS = ("refutes", "supersedes")
_STATES_WORST_FIRST = ("dead", "suspect", "revoked", "halted", "late", "unknown", "alive")
_UNHEALTHY_STATES = ("dead", "suspect", "revoked")
_LAST_SEEN_KEY = "web_seen"
_PREVIOUS_VISIT_KEY = "web_since"


def render_page(peer: Peer, build_page: PageBuilder, request: PageRequest) -> str:
    """A whole page."""
    return _render_template(peer, build_page(peer, request), request.form_result)


def render_error_page(peer: Peer, error: SomaError, submitted_text: str = "") -> str:
    """What could not be done, and what was typed for it, so that nobody types it twice."""
    return _render_template(
        peer,
        Page("fault.html", "", "That did not work", {"text": str(error), "typed": submitted_text}),
    )


def render_login_redirect() -> str:
    """What leads on to the first page."""
    return _load_templates().get_template("entered.html").render()


def _render_template(peer: Peer, page: Page, form_result: FormResult | None = None) -> str:
    now = peer.context.clock.wall_ms()
    waiting = page.values["waits"] if "waits" in page.values else list_action_items(peer)
    template = _load_templates().get_template(page.template)
    return template.render(
        page.values,
        title=page.title,
        here=page.menu_item,
        menu=MENU,
        done=form_result,
        net=peer.identity.cluster,
        me=peer.name,
        unread=peer.home.messages.count_inbox(),
        waiting=len(waiting),
        when=partial(filters.render_time, now),
        keys=_get_member_keys(peer),
    )


@cache
def _load_templates() -> Environment:
    folder = os.path.join(os.path.dirname(__file__), "templates")
    found = Environment(
        loader=FileSystemLoader(folder),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=filters.replace_control_characters,
    )
    found.globals |= {name: getattr(charts, name) for name in ("beats", "crowd", "mark", "share")}
    found.globals["number"] = lambda: canonical.encode_base32(
        SystemEntropy().random_bytes(10)
    )  # of a form
    found.filters |= {
        "code": filters.render_inline_code,
        "many": filters.format_count,
        "fingerprint": format_key_fingerprint,
    }
    return found


def _get_member_keys(peer: Peer) -> dict[str, str]:
    """Name → the key that its figure is made of."""
    members = Mailbox(peer.home, peer.identity).list_members()
    return {
        one["name"]: key["key"]
        for one in members
        for key in one["keys"]
        if key.get("state", "active") == "active"
    }


# ------------------------------------------------------------------------------------------- Now


def build_overview_page(peer: Peer, request: PageRequest) -> Page:
    """What is wrong, what waits, who is there, and what happened since the last visit."""
    status = peer.status()
    since = _record_visit(peer)
    people = _list_peer_rows(peer, status.neighbours)
    first = _list_headline_problems(status)
    waiting = list_action_items(peer, status.concerns)
    known = {part for one in status.concerns for part in one.key.split(":") if part}
    told = peer.activity(since or peer.context.clock.wall_ms() - VISIT_GAP_MS * 6)
    story = [one for one in told if not known & {one.id, one.id[:8]}]
    template = "now.html" if people else "nobody.html"
    call = filters.format_attention_count(len(waiting))
    values = {
        "status": status,
        "call": call,
        "first": first,
        "waits": waiting,
        "people": people,
        "listed": _select_listed_peers(people),
        "field": _encode_peer_states(people),
        "since": since,
        "steward": stewards.find_local_steward(peer),
        "story": story,
        "wrong": [one for one in status.concerns if one.level == "warn"][:5],
    }
    title = " ".join([*first, call]).strip()
    return Page(template, "Now", title or "All is well.", values)


def _list_headline_problems(status: Status) -> list[str]:
    """What is wrong, in sentences, the worst first."""
    if status.away_since:
        return [f"The shared folder cannot be used: {status.away_fault}."]
    found = [f"You are halted: {halt['because']}." for halt in status.halts]
    silent = [one.name for one in status.neighbours if one.state in _UNHEALTHY_STATES]
    if len(silent) > 1:
        found.append(f"{len(silent)} of {len(status.neighbours)} peers are silent.")
    found += [f"No sign of {name}." for name in silent if len(silent) == 1]
    return found


def list_action_items(peer: Peer, notices: Iterable[Notice] | None = None) -> list[Row]:
    """What needs this person: each with its `kind`, which says how it is shown, and `what`."""
    found: list[Row] = [
        {"kind": "approval", "what": one}
        for one in peer.approvals()
        if one.state == "open" and one.request is not None
    ]
    found += [{"kind": "question", "what": one} for one in _list_unread_questions(peer)]
    found += [{"kind": "vote", "what": one} for one in peer.proposals() if peer.name in one.missing]
    found += [
        {"kind": "concern", "what": one}
        for one in (peer.notices() if notices is None else notices)
        if one.level == "human" and not one.key.startswith("request:")
    ]
    return found


def _list_unread_questions(peer: Peer) -> list[Message]:
    """Those that were put to this person and are not answered, which counts as reading, too."""
    unread = peer.inbox(offline=True, limit=50)
    return [one for one in unread if is_direct_question(one)]


def is_direct_question(message: Message) -> bool:
    """Whether somebody wants an answer of this person."""
    return message.kind == "question" and message.to != "all"


def _record_visit(peer: Peer) -> int:
    """When this person was here last, before this visit; 0: never."""
    state = peer.home.state
    at = peer.context.clock.wall_ms()
    seen = state.get_int(_LAST_SEEN_KEY)
    since = state.get_int(_PREVIOUS_VISIT_KEY)
    if at - seen > VISIT_GAP_MS:
        since = seen
    if at - seen > HOUR_MS // 6:  # not at every look: what is written makes open pages look again
        with peer.home.transaction(durable=False):
            state.put_all({_LAST_SEEN_KEY: at, _PREVIOUS_VISIT_KEY: since})
    return since


# ------------------------------------------------------------------------------------- the others


def _list_peer_rows(peer: Peer, neighbours: Sequence[Neighbour]) -> list[Row]:
    """The other members, those first that are not well."""
    beats = peer.liveness_history()
    at = peer.context.clock.wall_ms()
    rows = [
        one.to_json()
        | {
            "beats": beats.get(one.name, ""),
            "told": filters.describe_liveness(one, at),
            "bad": one.state in _UNHEALTHY_STATES,
        }
        for one in _apply_current_halts(peer, neighbours)
        if not one.left
    ]
    return sorted(rows, key=lambda row: (_STATES_WORST_FIRST.index(row["state"]), row["name"]))


def _apply_current_halts(peer: Peer, neighbours: Sequence[Neighbour]) -> Iterator[Neighbour]:
    """The same with who is halted by now: a tick tells only how it was then."""
    holds = get_authorization(peer.context)
    for one in neighbours:
        is_halted = bool(
            holds.all_halts and holds.get_halts_for(peer.context.full_address(one.name))
        )
        if is_halted != (one.state == "halted"):
            yield replace(one, state="halted" if is_halted else "unknown")
        else:
            yield one


def _select_listed_peers(peers: list[Row]) -> list[Row]:
    if len(peers) <= MAX_LISTED_PEERS:
        return peers
    return [one for one in peers if one["bad"]][:MAX_LISTED_PEERS]


def _encode_peer_states(peers: list[Row]) -> str:
    """A letter for each, where there are too many to name them."""
    rows = sorted(peers, key=lambda row: str(row["name"]))
    return "".join(charts.STATE_SYMBOLS.get(row["state"], "-") for row in rows) * (
        len(peers) > MAX_LISTED_PEERS
    )


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Every peer, how it was for four weeks, and what can be done about it."""
    people = _list_peer_rows(peer, peer.peers())
    there = len([one for one in people if one["state"] in ("alive", "late")])
    title = (
        f"{there} of {filters.format_count(len(people), 'peer')} are there."
        if people
        else "Nobody is here yet."
    )
    values = {
        "people": people,
        "field": _encode_peer_states(people),
        "listed": _select_listed_peers(people) or people[:MAX_LISTED_PEERS],
        "everybody": "all" in request.query,
        "steward": stewards.find_local_steward(peer),
    }
    return Page("network.html", "Network", title, values | build_topology(peer))


# -------------------------------------------------------------------------------------- messages


def build_conversations_page(peer: Peer, request: PageRequest) -> Page:
    """Conversations, the newest first."""
    values = _get_conversation_values(peer, request)
    newest = values["threads"][0].id if values["threads"] else None
    values |= _get_thread_values(peer, newest) if newest else {"one": None, "last": None}
    return Page("messages.html", "Messages", "Messages", values | {"is_open": False, "how": None})


def build_thread_page(peer: Peer, request: PageRequest) -> Page:
    """One conversation; what is shown counts as read, but for a question that waits."""
    values = _get_thread_values(peer, request.path["id"])
    how = request.query.get("how")
    fresh = [one for one in values["thread"] if not (one.read or is_direct_question(one))]
    if fresh and request.is_seen:
        peer.mark_read(fresh)
    values |= _get_conversation_values(peer, request) | {
        "is_open": True,
        "how": peer.trace(how) if how else None,
    }
    return Page("messages.html", "Messages", values["subject"], values)


def _get_thread_values(peer: Peer, message_id: str) -> Row:
    """A conversation, the end of a long one, and the last message in it that can be answered."""
    one = peer.message(message_id)
    thread = peer.thread(message_id)
    last = next((it for it in reversed(thread) if it.trust != "own"), None)
    who = dict.fromkeys("you" if it.trust == "own" else it.sender for it in thread)
    return {
        "one": one,
        "thread": thread[-MAX_THREAD_MESSAGES:],
        "last": last,
        "who": list(who),
        "subject": filters.format_title(thread[0].text) or "Message",
    }


def build_compose_page(peer: Peer, request: PageRequest) -> Page:
    """A new message."""
    names = [one.name for one in peer.peers() if not one.left]
    values = {"names": names, "to": request.query.get("to", "")}
    return Page("write.html", "Messages", "A new message", values)


def _get_conversation_values(peer: Peer, request: PageRequest) -> Row:
    before = request.query.get("before")
    found = peer.conversations(limit=40, before=before)
    return {"threads": found, "older": found[-1].id if len(found) == 40 else None}


# ------------------------------------------------------------------------------------- knowledge


def build_knowledge_page(peer: Peer, request: PageRequest) -> Page:
    """What is known about something, or what is new."""
    query = request.query.get("q", "").strip()
    by = request.query.get("by") or None
    # By words alone: what compares meanings takes seconds to load.
    found = peer.recall(query, author=by, kinds=CLAIM_KINDS, limit=30, hybrid=False)
    values: Row = {"query": query, "by": by, "hits": found.hits, "topics": {}, "open": []}
    if not (query or by):
        asks = {one.id: one for topic in peer.digest().topics for one in topic.open.entries}
        open_ = [one for id_, one in asks.items() if peer.message(id_).to == "all"]
        values |= {"open": open_, "topics": dict(list(peer.topics().items())[:MAX_TOPICS])}
    title = f"About {query}" if query else f"What {by} knows" if by else "Knowledge"
    return Page("knowledge.html", "Knowledge", title, values)


def build_claim_page(peer: Peer, request: PageRequest) -> Page:
    """Who stands behind a claim, who disputes it, and what it rests on."""
    found = peer.why(request.path["id"])
    says = [
        (
            one["from"],
            _OPINION_LABELS[one["link"]],
            max(one["support"], one["dispute"]),
            one["link"],
        )
        for one in found.words
    ]
    good, bad = (
        [one[:3] for one in says if (one[3] in _OPPOSING_LINKS) is against][:MAX_OPINIONS_PER_SIDE]
        for against in (False, True)
    )
    picture = charts.draw_claim_support(found.belief, found.disbelief, good, bad)
    values = {"claim": found, "picture": picture}
    return Page("claim.html", "Knowledge", filters.format_title(found.text), values)


PAGE_ROUTES: tuple[tuple[str, PageBuilder], ...] = (
    ("/", build_overview_page),
    ("/messages", build_conversations_page),
    ("/messages/new", build_compose_page),
    ("/messages/{id}", build_thread_page),
    ("/knowledge", build_knowledge_page),
    ("/knowledge/{id}", build_claim_page),
    ("/network", build_network_page),
    ("/tasks", tasks.build_task_list_page),
    ("/tasks/{id}", tasks.build_task_page),
    ("/spending", tasks.build_usage_page),
)
