"""`Peer` methods that run ticks and report status."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.interfaces.handle import PeerHandle
from peer.kernel.base.agent_config import list_agent_folders
from peer.kernel.base.caller import get_agent_name
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, ShareUnavailableError

if TYPE_CHECKING:
    from peer.interfaces.views.briefing import Briefing
    from peer.interfaces.views.models import (
        ActionItem,
        ActivityEntry,
        Approval,
        Goal,
        Neighbour,
        Status,
    )
    from peer.kernel.base.text import Row
    from peer.kernel.base.tick_report import TickReport


class RuntimeApi(PeerHandle):
    """`Peer` methods that run the peer and report its status and that of its neighbours."""

    def tick(self, progress: Callable[[int, int, str], None] | None = None) -> TickReport:
        """Run one tick: receive, process, check liveness, deliver and write a heartbeat.

        Its agents and bridges are ticked too. A tick is safe to repeat and to kill.

        Args:
            progress: Called during long work with the completed count, the total and a label.

        Returns:
            The tick's report. Its `state` is "busy" if another tick of this peer is running, and
            "paused" if the peer may not act; `required_action` then describes the required action.
            A peer that only links two clusters reports "outage" instead of raising if its shared
            folder is unavailable, because that may be a removable drive.

        Raises:
            ShareError: The shared folder cannot be used.
        """
        from peer.kernel.base.clock import SystemClock
        from peer.kernel.base.tick_report import TickReport
        from peer.kernel.health.self_checks import enable_builtin_checks
        from peer.service.ticks.runner import (
            announce_next_tick,
            reporting_errors,
            run_monitored_tick,
        )
        from peer.trust.governance.authorization import get_authorization

        with reporting_errors(self.folder, self.name, SystemClock()):
            peer = self.local
            enable_builtin_checks(peer)
            announce_next_tick(peer)
        if progress is not None:
            peer.progress = progress
        try:
            report = run_monitored_tick(peer)
            if list_agent_folders(self.folder):
                from peer.service.ticks.agents import tick_agents

                tick_agents(peer, report)
            if (roster := get_authorization(peer).roster) and roster.linked:
                from peer.service.ticks.hosted_bridges import tick_bridges

                tick_bridges(peer, report)
            return report
        except ShareUnavailableError:
            if not peer.identity.is_removable:
                raise
            return TickReport(self.name, state="outage")

    def goals(self) -> list[Goal]:
        """Return the goals that the stewards have set for this peer, as of the last refresh."""
        from peer.interfaces.views.models import Goal
        from peer.trust.stewards.verify import list_signed_goals

        return [Goal.from_row(row) for row in list_signed_goals(self.local)]

    def peers(self) -> list[Neighbour]:
        """Return the other members and their liveness as of the last tick."""
        from peer.interfaces.views.status import list_neighbours

        return list_neighbours(self.local)

    def liveness_history(self) -> dict[str, str]:
        """Return each neighbour's liveness over the last 28 days, by name.

        A history has 112 characters, one per six hours, and ends now. Each shows the worst state in
        its period: `|` alive, `:` late, `x` no heartbeat, `-` halted, and a space if no tick ran.
        """
        return self.home.neighbours.get_history(self.local.clock.wall_ms())

    def activity(self, since_ms: int) -> list[ActivityEntry]:
        """Summarize recent events in at most seven entries, oldest first.

        An entry's `text` comes from a template. Its `quote` field quotes another peer and is
        untrusted.

        Args:
            since_ms: The start of the period, in Unix milliseconds.
        """
        from peer.interfaces.views.activity import summarize_activity

        return summarize_activity(self.local, since_ms)

    def status(self) -> Status:
        """Return this peer's stored status, and check that the shared folder is available."""
        from peer.interfaces.views.hooks import refresh_views
        from peer.interfaces.views.status import build_status

        refresh_views(self.local)
        return build_status(self.local)

    def approvals(self) -> list[Approval]:
        """Return this peer's requests for a steward's approval, or those sent to this steward."""
        from peer.interfaces.views.models import Approval
        from peer.trust.stewards.requests import list_approval_requests

        rows = list_approval_requests(self.local)
        if get_agent_name(self.caller):  # Other peers' requests are the steward's mail.
            rows = [row for row in rows if row["from"] == self.name]
        return [Approval.from_row(row) for row in rows]

    def briefing(
        self,
        max_tokens: int = 2000,
        *,
        since: str | None = None,
        size: Callable[[Briefing], int] | None = None,
    ) -> Briefing:
        """Build a summary that lets an agent resume work after losing its context.

        It covers the peer's identity, current work, open items and changes, most urgent first. Text
        from other peers is marked as untrusted and attributed.

        Args:
            max_tokens: The maximum size, from 400 to 100,000 tokens of 3 UTF-8 bytes each.
            since: The `cursor` of an earlier briefing. Defaults to that of the last one.
            size: Measures a briefing in bytes. Defaults to the size of `as_text()`.

        Raises:
            UsageError: The budget or the cursor is invalid.
        """
        from peer.interfaces.views.briefing import build_briefing, measure_text_bytes

        return build_briefing(self.local, max_tokens, since, size or measure_text_bytes)

    def action_items(self) -> list[ActionItem]:
        """Return the open problems, questions and requests, those that need the user first."""
        from peer.interfaces.views.action_items import list_action_items
        from peer.interfaces.views.hooks import refresh_views

        refresh_views(self.local)
        return list_action_items(self.local)

    def spending(self, by: str = "model", *, days: float = 7) -> Row:
        """Return the token usage and cost of the agents of all members of the cluster.

        The latest heartbeats are read first, for at most two seconds. If that fails,
        `self.warning` is set and the heartbeats that were read earlier are used.

        Args:
            by: The grouping: peer, project, model, label, pillar or department.
            days: The period to cover. Other members report only their last 35 days.

        Returns:
            The total `tokens`, `cost` in US dollars, `runs`, and `unpriced_runs`, which reported no
            cost. `groups` lists the same figures for each group, whose name is untrusted text.
            `members` lists them for each peer, with the `state` and `age_s` of its report.
            `budgets` has the state of each budget of the whole cluster.

        Raises:
            UsageError: The grouping is unknown.
        """
        from peer.interfaces.views.spending import collect_usage, summarize_spending
        from peer.kernel.tick.receiving import fetch_presence
        from peer.trust.governance.authorization import get_authorization

        peer = self.local
        self.warning = None
        try:
            is_alone = not get_authorization(peer).active_members - {peer.name}
            is_current = fetch_presence(peer) or is_alone
        except HomeError:  # An agent's sandbox can read the home, but not write to it.
            is_current = False
        if not is_current:
            self.warning = "could not read the latest heartbeats; check with `peer status`"
        members = collect_usage(peer, peer.clock.wall_ms() - round(days * DAY_MS))
        return summarize_spending(peer, members, by)
