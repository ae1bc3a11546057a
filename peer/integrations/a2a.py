"""`/a2a/NAME`: a program that speaks A2A writes to a peer, and gets what that answers.

Rules: a message is `peer send`, by the peer whose pages these are, and it is the task: that is over
when the reader has answered. Nothing waits for an answer, which may take hours; the program asks
again. Only what the protocol, version 1.0, cannot do without: no streams, no files, no lists.

A client reads only the messages that were sent through this endpoint, and their answers. It never
acts as a steward's mailbox, whose messages other peers treat as the steward's own words.
"""

from __future__ import annotations

import hashlib
import threading
from collections import Counter
from typing import Any

import orjson

from peer.api.peer import Peer
from peer.core.text import Row
from peer.core.version import VERSION
from peer.governance.authorization import get_authorization
from peer.mail.message import Message
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError

_MAX_TOPICS = 10
_MAX_REMEMBERED_CALLS = 1_000
_SENT_KEY = "a2a"  # in the home's state: the last calls, and the message that each became
_SEND_LOCK = threading.Lock()  # a program may call again while its first call waits for the drive
_OUTBOX_TASK_STATES = {
    "held": "TASK_STATE_AUTH_REQUIRED",
    "expired": "TASK_STATE_FAILED",
}  # of the outbox
_INVALID = -32602
_NO_METHOD = -32601
_INTERNAL = -32603
_NO_TASK = -32001


def check_client_peer(peer: Peer) -> None:
    """Check that an A2A client may act as `peer`.

    Raises:
        HumanNeededError: The peer is a steward's mailbox.
    """
    if get_authorization(peer.context).is_mailbox:
        raise HumanNeededError(
            f"an A2A client cannot act as the steward {peer.name}; add a peer for it with"
            " `peer join DIR --name NAME`, and select that peer with --as"
        )


def build_agent_card(peer: Peer, name: str, url: str) -> Row:
    """Who `name` is and what it knows about, as it published; NotFoundError for no other member."""
    _check_member(peer, name)
    published = peer.feed(name, limit=200)
    topics = Counter(topic for one in published for topic in one.more.get("topics", ()))
    known = [topic for topic, _ in topics.most_common(_MAX_TOPICS)]
    about = f", which published on {', '.join(known)}" if known else ""
    skill = {
        "id": "message",
        "name": "Answer messages",
        "tags": known or ["message"],
        "description": "Reads a message in its inbox, and answers when it has time",
    }
    return {
        "name": name,
        "description": f"{name}@{peer.identity.cluster}{about}",
        "version": VERSION,
        "supportedInterfaces": [
            {"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
        ],
        "capabilities": {"streaming": False, "pushNotifications": False},
        "defaultInputModes": ["text/plain"],
        "defaultOutputModes": ["text/plain"],
        "securitySchemes": {"bearer": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}},
        "securityRequirements": [{"schemes": {"bearer": {}}}],
        "skills": [skill],
    }


def handle_rpc_call(peer: Peer, name: str, data: bytes) -> Row:
    """What a call of JSON-RPC comes back with; whatever is wrong with it is said in the answer."""
    number = None
    try:
        call = _require_object(orjson.loads(data))
        number = call.get("id")
        params = _require_object(call.get("params"))
        check_client_peer(peer)  # The peer can become a mailbox after its token was issued.
        if call.get("method") == "SendMessage":
            result: Row = {"task": _build_task(peer, name, _send_message(peer, name, params))}
        elif call.get("method") == "GetTask":
            peer.inbox(limit=0)  # takes in what has arrived
            result = _build_task(peer, name, str(params.get("id")))
        else:
            return _make_rpc_error(number, _NO_METHOD, "only SendMessage and GetTask, of A2A 1.0")
    except (orjson.JSONDecodeError, UsageError) as error:
        return _make_rpc_error(number, _INVALID, str(error))
    except SomaError as error:
        code = _NO_TASK if isinstance(error, NotFoundError) else _INTERNAL
        return _make_rpc_error(number, code, str(error))
    return {"jsonrpc": "2.0", "id": number, "result": result}


def _check_member(peer: Peer, name: str) -> None:
    """Raise NotFoundError unless `name` is another member of the cluster. `all` is not one."""
    if not any(member.name == name and not member.left for member in peer.peers()):
        raise NotFoundError(f"no other member is named {name}; `peer peers` lists the members")


def _send_message(peer: Peer, name: str, params: Row) -> str:
    _check_member(peer, name)
    message = _require_object(params.get("message"))
    parts = message.get("parts")
    texts = [_require_object(part).get("text") for part in parts] if isinstance(parts, list) else []
    said = [text for text in texts if isinstance(text, str)]
    if not said or len(said) < len(texts):
        raise UsageError("a message is text, and nothing else")
    before = message.get("taskId") or message.get("contextId")
    re = str(before) if before else None
    call = orjson.dumps([name, str(message.get("messageId")), said, re])
    key = hashlib.sha256(call).hexdigest()[:32]
    with _SEND_LOCK:
        sent = _load_sent(peer)
        if key not in sent or not message.get("messageId"):
            if re is not None and re not in sent.values():
                raise NotFoundError(
                    f"unknown task or context {re[:40]}; use an id that SendMessage returned"
                )
            message_id = peer.send(name, "\n".join(said), reply_to=re).ids[0]
            if key in sent:  # An earlier call without a `messageId` keeps its own entry.
                key = message_id
            sent[key] = message_id
            with peer.home.transaction():
                peer.home.state.put(
                    _SENT_KEY, orjson.dumps(dict([*sent.items()][-_MAX_REMEMBERED_CALLS:]))
                )
    return sent[key]


def _load_sent(peer: Peer) -> dict[str, str]:
    """Return the ids of the latest messages sent through this endpoint, by the key of the call."""
    sent: dict[str, str] = orjson.loads(peer.home.state.get_bytes(_SENT_KEY) or b"{}")
    return sent


def _build_task(peer: Peer, name: str, message_id: str) -> Row:
    if message_id not in _load_sent(peer).values():
        raise NotFoundError(f"unknown task {message_id[:40]}; use an id that SendMessage returned")
    asked = peer.message(message_id)
    if asked.to != name:
        raise NotFoundError(f"{message_id} is no message to {name}")
    answers = [one for one in peer.thread(message_id) if one.re == asked.id and one.sender == name]
    waits = next((one.state for one in peer.outbox() if one.id == asked.id), "")
    state = (
        "TASK_STATE_COMPLETED"
        if answers
        else _OUTBOX_TASK_STATES.get(waits, "TASK_STATE_SUBMITTED")
    )
    return {
        "id": asked.id,
        "contextId": asked.thread,
        "status": {"state": state},
        "artifacts": [{"artifactId": one.id, "parts": [{"text": one.text}]} for one in answers],
        "history": [_to_a2a_message(one) for one in (asked, *answers)],
    }


def _to_a2a_message(message: Message) -> Row:
    role = "ROLE_USER" if message.trust == "own" else "ROLE_AGENT"
    return {"messageId": message.id, "role": role, "parts": [{"text": message.text}]}


def _require_object(value: Any) -> Row:
    if not isinstance(value, dict):
        raise UsageError("this is no call of A2A: an object is missing")
    return value


def _make_rpc_error(call_id: object, code: int, text: str) -> Row:
    return {"jsonrpc": "2.0", "id": call_id, "error": {"code": code, "message": text}}
