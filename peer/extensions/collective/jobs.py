"""The tick's jobs for votes and for the summaries of regions."""

from __future__ import annotations

from peer.extensions.collective.statistics import has_any_vote
from peer.service.tick.jobs import Job, Tick


def _count_votes(tick: Tick) -> None:
    from peer.extensions.collective.voting.proposals import record_results

    record_results(tick.peer)


def _can_exchange_summaries(tick: Tick) -> bool:
    return bool(tick.authorization.linked_clusters) and not tick.authorization.withheld_orders


def _exchange_summaries(tick: Tick) -> None:
    from peer.extensions.collective.regions.summaries import exchange_summaries

    tick.report.problems += exchange_summaries(tick.peer, publish=tick.is_alone)


def _prune_votes(tick: Tick) -> None:
    db = tick.peer.home.db
    with db.transaction():
        db.write("DELETE FROM team_proposal WHERE id NOT IN (SELECT id FROM item)")
        db.write("DELETE FROM team_ballot WHERE item NOT IN (SELECT id FROM item)")


PROCESSED = (Job("votes", _count_votes, lambda tick: has_any_vote(tick.peer.home.db)),)
SENDING = (Job("summaries", _exchange_summaries, _can_exchange_summaries, acts=False),)
RETENTION = (Job("old votes", _prune_votes, lambda tick: has_any_vote(tick.peer.home.db)),)
