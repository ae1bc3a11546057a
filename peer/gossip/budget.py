"""How much may cross: what a cluster reads of others does not grow with the number of links."""

from __future__ import annotations

from peer.governance.authorization import Authorization
from soma_protocol.relay import daily_forwarding_limit, linked_clusters


def get_forwarding_budget(authorization: Authorization, source_cluster: str, days: int = 7) -> int:
    """How many items one member may carry from a cluster in so many days, by the roster in force.

    What is not used adds up, for whoever meets only once a week.
    """
    members = authorization.roster.members if authorization.roster else ()
    links = [linked_clusters(member.roles) for member in members if member.active]
    others = {cluster for several in links for cluster in several}
    return days * daily_forwarding_limit(
        len(others), sum(source_cluster in several for several in links)
    )
