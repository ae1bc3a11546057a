"""The `/a2a/NAME` endpoint, through which an Agent2Agent (A2A) client messages a peer.

The dashboard's peer sends each A2A message as an ordinary message. That message is also the A2A
task, which completes when the recipient answers. An answer may take hours, so calls never block and
the client polls. Only the required parts of A2A 1.0 are supported: no streaming, files or task
lists.

A client can read only the messages sent through this endpoint, and their answers. It never acts as
a steward's mailbox, whose messages other peers treat as coming from the steward.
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
_SENT_KEY = "a2a"  # State key that maps recent calls to the ids of their messages.
_SEND_LOCK = threading.Lock()  # A client may retry while its first call is waiting for the drive.
_OUTBOX_TASK_STATES = {
    "held": "TASK_STATE_AUTH_REQUIRED",
    "expired": "TASK_STATE_FAILED",
}
_INVALID_PARAMS = -32602
_METHOD_NOT_FOUND = -32601
_INTERNAL_ERROR = -32603
_TASK_NOT_FOUND = -32001


def check_client_peer(peer: Peer) -> None:
    """Check that an external agent using the Agent2Agent (A2A) protocol may act as `peer`.

    Raises:
        HumanNeededError: The peer is a steward's mailbox, which speaks for a person.
    """
    if get_authorization(peer.context).is_mailbox:
        raise HumanNeededError(
            f"an A2A client cannot act as the steward {peer.name}; add a peer for it with"
            " `peer join DIR --name NAME`, and select that peer with --as"
        )


def build_agent_card(peer: Peer, name: str, url: str) -> Row:
    """Build the agent card that describes a member to Agent2Agent (A2A) protocol clients.

    It lists the topics that the member has published on.

    Args:
        peer: The local peer.
        name: The member to describe.
        url: The URL of that member's A2A endpoint.

    Raises:
        NotFoundError: No other member has this name.
    """
    _check_member(peer, name)
    published = peer.feed(name, limit=200)
    topics = Counter(topic for item in published for topic in item.more.get("topics", ()))
    top_topics = [topic for topic, _ in topics.most_common(_MAX_TOPICS)]
    expertise = f", which published on {', '.join(top_topics)}" if top_topics else ""
    skill = {
        "id": "message",
        "name": "Answer messages",
        "tags": top_topics or ["message"],
        "description": "Receives messages in its inbox and answers them asynchronously",
    }
    return {
        "name": name,
        "description": f"{name}@{peer.identity.cluster}{expertise}",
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
    """Handle an Agent2Agent (A2A) JSON-RPC request, and return its result or error response.

    Args:
        peer: The local peer, which acts for the client.
        name: The member that the request is addressed to.
        data: The request body.
    """
    call_id = None
    try:
        call = _require_object(orjson.loads(data))
        call_id = call.get("id")
        params = _require_object(call.get("params"))
        check_client_peer(peer)  # The peer can become a mailbox after its token was issued.
        if call.get("method") == "SendMessage":
            result: Row = {"task": _build_task(peer, name, _send_message(peer, name, params))}
        elif call.get("method") == "GetTask":
            peer.inbox(limit=0)  # Receive any new answers.
            result = _build_task(peer, name, str(params.get("id")))
        else:
            return _make_rpc_error(
                call_id,
                _METHOD_NOT_FOUND,
                "unsupported method; use SendMessage or GetTask from A2A 1.0",
            )
    except (orjson.JSONDecodeError, UsageError) as error:
        return _make_rpc_error(call_id, _INVALID_PARAMS, str(error))
    except SomaError as error:
        code = _TASK_NOT_FOUND if isinstance(error, NotFoundError) else _INTERNAL_ERROR
        return _make_rpc_error(call_id, code, str(error))
    return {"jsonrpc": "2.0", "id": call_id, "result": result}


def _check_member(peer: Peer, name: str) -> None:
    """Raise NotFoundError unless `name` is another member of the cluster. `all` is not one."""
    if not any(member.name == name and not member.left for member in peer.peers()):
        raise NotFoundError(f"no other member is named {name}; `peer peers` lists the members")


def _send_message(peer: Peer, name: str, params: Row) -> str:
    """Send the message in a SendMessage call and return its id; idempotent by `messageId`."""
    _check_member(peer, name)
    message = _require_object(params.get("message"))
    parts = message.get("parts")
    texts = [_require_object(part).get("text") for part in parts] if isinstance(parts, list) else []
    valid_texts = [text for text in texts if isinstance(text, str)]
    if not valid_texts or len(valid_texts) < len(texts):
        raise UsageError(
            "an A2A message must have at least one entry in `parts`, and all parts must be text"
        )
    parent = message.get("taskId") or message.get("contextId")
    parent_id = str(parent) if parent else None
    call = orjson.dumps([name, str(message.get("messageId")), valid_texts, parent_id])
    key = hashlib.sha256(call).hexdigest()[:32]
    with _SEND_LOCK:
        sent = _load_sent(peer)
        if key not in sent or not message.get("messageId"):
            if parent_id is not None and parent_id not in sent.values():
                raise NotFoundError(
                    f"unknown task or context {parent_id[:40]}; use an id that SendMessage returned"
                )
            message_id = peer.send(name, "\n".join(valid_texts), reply_to=parent_id).ids[0]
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
    """Build the A2A task for a message that was sent through this endpoint."""
    if message_id not in _load_sent(peer).values():
        raise NotFoundError(f"unknown task {message_id[:40]}; use an id that SendMessage returned")
    request = peer.message(message_id)
    if request.to != name:
        raise NotFoundError(f"message {message_id} was not sent to {name}")
    answers = [
        message
        for message in peer.thread(message_id)
        if message.re == request.id and message.sender == name
    ]
    outbox_state = next(
        (message.state for message in peer.outbox() if message.id == request.id), ""
    )
    state = (
        "TASK_STATE_COMPLETED"
        if answers
        else _OUTBOX_TASK_STATES.get(outbox_state, "TASK_STATE_SUBMITTED")
    )
    return {
        "id": request.id,
        "contextId": request.thread,
        "status": {"state": state},
        "artifacts": [
            {"artifactId": message.id, "parts": [{"text": message.text}]} for message in answers
        ],
        "history": [_to_a2a_message(message) for message in (request, *answers)],
    }


def _to_a2a_message(message: Message) -> Row:
    role = "ROLE_USER" if message.trust == "own" else "ROLE_AGENT"
    return {"messageId": message.id, "role": role, "parts": [{"text": message.text}]}


def _require_object(value: Any) -> Row:
    if not isinstance(value, dict):
        raise UsageError("invalid A2A request: expected a JSON object")
    return value


def _make_rpc_error(call_id: object, code: int, text: str) -> Row:
    return {"jsonrpc": "2.0", "id": call_id, "error": {"code": code, "message": text}}
