"""`peer knowledge mute`: hide the knowledge of a topic, a peer or a cluster."""

from __future__ import annotations

from typing import Annotated

from peer.home.local_peer import LocalPeer
from peer.home.validation import validate_topics
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted, set_muted, set_muted_in_agents
from soma_protocol import names
from soma_protocol.errors import NotFoundError, RuleError, UsageError


@operation(
    "knowledge mute",
    callers=("form",),
    examples=[
        "peer knowledge mute payroll",
        "peer knowledge mute ada@lab.eu",
        "peer knowledge mute @lab.eu",
        "peer knowledge mute payroll --remove",
    ],
)
def mute(
    peer: LocalPeer,
    subject: Annotated[
        str | None,
        Param(
            metavar="TOPIC|NAME|@CLUSTER",
            hint="A topic, a member or an @cluster. Leave it empty to list the muted ones.",
        ),
    ] = None,
    *,
    remove: bool = False,
) -> Result[list[str]]:
    """Hide knowledge from a topic, a peer or a cluster.

    Muted items are not forwarded to other clusters. Messages still arrive.

    Note: A member's name means that peer, and not a topic. Without an argument, the muted topics,
    peers and clusters are listed.

    Args:
        remove: Unmute it.

    Returns:
        The muted topics, addresses and clusters.
    """
    if subject is None:
        if remove:
            raise UsageError("--remove needs a subject; `peer knowledge mute` lists the muted ones")
        return Result(list_muted(peer.home), list_muted(peer.home) or ["Nothing is muted"])
    if not (remove and subject in list_muted(peer.home)):  # A member may now have a topic's name.
        subject = _resolve_subject(peer, subject)
    set_muted_in_agents(peer.folder or "", [subject], remove=remove)
    changed = set_muted(peer.home, subject, remove=remove)
    if remove and not changed:
        raise NotFoundError(f"{subject} is not muted; `peer knowledge mute` lists the muted ones")
    summary = f"{subject} is no longer muted" if remove else f"{subject} is muted"
    if not (remove or peer.home[KnowledgeStore].has_subject(subject)):
        summary += "; no stored knowledge matches it yet"
    muted = list_muted(peer.home)
    return Result(muted, [summary], json={"muted": muted, "changed": changed})


def _resolve_subject(peer: LocalPeer, subject: str) -> str:
    try:
        if subject.startswith("@"):
            names.check_cluster(subject[1:])
        elif "@" in subject:
            names.Address.parse(subject)
        elif get_authorization(peer).find_member(subject) is not None:
            return peer.full_address(subject)
        else:
            return validate_topics(subject)[0]
    except RuleError as error:
        raise UsageError(f"{error.reason}; specify a topic, a peer or an @cluster") from error
    return subject
