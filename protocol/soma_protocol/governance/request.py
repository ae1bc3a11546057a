"""Requests: what exactly a steward says yes or no to, as one hash.

The hash binds who asks, in which network, for what effect, to which audience, and every byte of the
item: a yes can move to no other peer, audience, text or network. Whoever signs computes it from the
item that it was shown; what a request claims beside that does not count.
"""

from __future__ import annotations

from typing import Final

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.governance.effective import RUN_EFFECT, effect_for_audience
from soma_protocol.messages import Item, Request, TaskOffer, item_hash, parse_item
from soma_protocol.records import record
from soma_protocol.signing import pre_auth_encode

TYPE: Final = "soma/request/1"


@record
class ParsedRequest:
    """What a request asks, as its reader worked it out: `hash` is what a decision names."""

    author: str
    effect: str
    audience: str
    item: Item
    hash: str


def compute_request_hash(network: str, author: str, audience: str, digest: str) -> str:
    """What a decision on the item with this hash must name, lower-case hex."""
    value = {
        "network": network,
        "author": author,
        "effect": effect_for_audience(audience, author),
        "audience": audience,
        "item": digest,
    }
    return canonical.sha256_hex(pre_auth_encode(TYPE, canonical.encode(value)))


def parse_request(body: Request, network: str, author: str) -> ParsedRequest:
    """What a request of `author` (as its page says) asks; RuleError where it asks nothing valid."""
    data = canonical.encode_unchecked(body.item)
    item = parse_item(body.item, data, item_hash(data), author)
    if item.body is None:
        raise RuleError("ASK-8", "it asks for an item that nobody here understands")
    effect = effect_for_audience(body.audience, author)
    if isinstance(item.body, TaskOffer) != (effect == RUN_EFFECT):
        raise RuleError("ASK-8", "what is to run must be a task, and a task goes nowhere")
    digest = compute_request_hash(network, author, body.audience, item.hash)
    return ParsedRequest(author, effect, body.audience, item, digest)


def get_policy_kind(item: Item) -> str:
    """What charters rule on: the kind of an item, or the method by which it is to run."""
    return item.body.method if isinstance(item.body, TaskOffer) else item.head.kind
