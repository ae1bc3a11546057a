"""Approval requests, and the hash that identifies exactly what a steward approves or denies.

The hash covers the requester, network, effect, audience and every byte of the item, so an approval
cannot be reused for anything else. The steward computes it from the item that is displayed, and
ignores any other claim in the request.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.governance.effective import RUN_EFFECT, effect_for_audience
from soma_protocol.messages import (
    BODY_TYPES_BY_KIND,
    Body,
    Item,
    RunRequest,
    StewardApproval,
    item_hash,
    parse_body,
    parse_item,
)
from soma_protocol.records import record
from soma_protocol.signing import pre_auth_encode

TYPE: Final = "soma/request/1"


@record
class ParsedApproval:
    """A validated approval request. `hash` is the value that a steward's decision refers to."""

    author: str
    effect: str
    audience: str
    item: Item
    hash: str


def compute_approval_hash(network: str, author: str, audience: str, digest: str) -> str:
    """Return the hex hash by which a steward approves or denies sending one specific message.

    Args:
        network: The network id.
        author: The requester's full address.
        audience: The recipient's full address, `all`, or the requester itself for running a task.
        digest: The hash of the item.
    """
    fields = {
        "network": network,
        "author": author,
        "effect": effect_for_audience(audience, author),
        "audience": audience,
        "item": digest,
    }
    return canonical.sha256_hex(pre_auth_encode(TYPE, canonical.encode(fields)))


def parse_approval(
    body: StewardApproval,
    network: str,
    author: str,
    find_body_type: Callable[[str], type[Body] | None] = BODY_TYPES_BY_KIND.get,
) -> ParsedApproval:
    """Validate an approval request and compute its hash.

    Args:
        body: The request.
        network: The network id.
        author: The requester's full address, taken from the verified page.
        find_body_type: Returns the type of a kind's bodies, or None if the kind is unknown.

    Raises:
        RuleError: The enclosed item is invalid, unsupported or does not fit the audience.
    """
    data = canonical.encode_unchecked(body.item)
    item = parse_item(body.item, data, item_hash(data), author)
    if item.body is None:
        item = parse_body(item, find_body_type(item.head.kind))
    if item.body is None:
        raise RuleError("ASK-8", "the approval contains an unsupported item")
    effect = effect_for_audience(body.audience, author)
    if isinstance(item.body, RunRequest) != (effect == RUN_EFFECT):
        raise RuleError(
            "ASK-8",
            "the approval has the wrong recipient: a task must be addressed to its own "
            "author, and other items must not",
        )
    digest = compute_approval_hash(network, author, body.audience, item.hash)
    return ParsedApproval(author, effect, body.audience, item, digest)


def get_policy_kind(item: Item) -> str:
    """Return the kind that charter rules match on: a run's method, or else the item's kind."""
    return item.body.method if isinstance(item.body, RunRequest) else item.head.kind
