"""Decide whether an agent's new text may cross a link, and say who can read it (LINK-33).

The decision is made once, when the text is written, and is signed with it as `is_exported`. Bridges
and automatic answers withhold an agent's item that lacks this mark, so neither a later choice nor a
missing heartbeat can release it; see `peer.knowledge.insights.visibility`. Direct mail is encrypted
for its recipient, so only its author can check it.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.agent_facts import exports_insights, is_agent_home, load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization, list_ended_links
from peer.trust.private_work import has_private_input
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Answer, Body, Insight, Item, Question, Retraction
from soma_protocol.relay import LOCAL_TOPIC, linked_clusters


def check_recipients(peer: LocalPeer, addresses: Iterable[str]) -> None:
    """Raise `HumanNeededError` if an agent that does not export addresses another cluster."""
    is_external = any("@" in peer.short_name(address) for address in addresses)
    if is_external and not exports_insights(peer.home):
        raise HumanNeededError(
            f"{peer.name} may not write to other clusters",
            f"its owner can allow that with `peer agent add {peer.name} --export`",
        )


def may_quote_mail(agent: LocalPeer) -> bool:
    """Return whether a running turn's insights are private even if the agent exports (READER-6).

    Otherwise the confined turns of other correspondents would read them.
    """
    return load_turn_origin(agent.home).may_have_mail and has_private_input(agent)


def decide_export(peer: LocalPeer, body: Body, re: str | None) -> bool:
    """Return whether a new item gets the mark `is_exported`. Only an agent's items need it.

    Args:
        peer: The author.
        body: The item's body.
        re: The id of the item that it refers to.

    Raises:
        UsageError: The reason of a retraction would cross a link against the owner's choice.
    """
    if not is_agent_home(peer.home):
        return False
    is_allowed = exports_insights(peer.home)
    if isinstance(body, Retraction):
        target = peer.home.nodes.get(re or "")
        follows_target = target is not None and bool(target.item.head.is_exported)
        if follows_target and body.reason and not is_allowed:
            raise UsageError(
                f"this retraction follows its item to other clusters, but {peer.name} no longer "
                "exports its texts",
                "repeat it without a reason",
            )
        return follows_target
    if isinstance(body, Insight):
        originals = peer.home.nodes.get_many(body.supersedes).values()
        own = [node for node in originals if (node.author, node.kind) == (peer.address, body.kind)]
        if body.repository or not all(node.item.head.is_exported for node in own):
            return False
        is_allowed = is_allowed and not may_quote_mail(peer)
    if isinstance(body, Insight | Question):
        return is_allowed and LOCAL_TOPIC not in body.topics
    return is_allowed and isinstance(body, Answer)


def list_linked_clusters(peer: LocalPeer) -> list[str]:
    """Return the sorted names of the clusters that the roster links with the peer's own."""
    roster = get_authorization(peer).roster
    if roster is None:
        return []
    roles = [role for member in roster.members if member.active for role in member.roles]
    clusters = {*linked_clusters(roles), *(link.cluster for link in roster.linked or ())}
    return sorted(clusters - list_ended_links(peer.home, roster))


def name_readers(peer: LocalPeer, *, is_exported: bool) -> str:
    """Return a noun phrase for those who can read an agent's publication, with their clusters."""
    team = f"your team in {peer.identity.cluster}"
    if not is_exported:
        return f"only {team}"
    if clusters := list_linked_clusters(peer):
        return f"{team}, outsiders in {', '.join(clusters)}, and clusters linked beyond or later"
    return f"{team}, and outsiders in any cluster that is linked later"


def describe_audience(peer: LocalPeer, publications: Iterable[Item]) -> str:
    """Return the value of `Sent.audience` for some items that are published together."""
    heads = [item.head for item in publications]
    if heads and (is_agent_home(peer.home) or any(head.agent for head in heads)):
        return name_readers(peer, is_exported=any(head.is_exported for head in heads))
    return ""
