"""The steps of a tick, and the point at which extensions add theirs.

A manifest's `jobs` maps a stage to a sequence of `Job`. Every tick imports the module that defines
them, so it imports little. The stages are, in order:

- `processed`: the handlers have processed the received items.
- `sending`: the last chance to add to this tick's pages and heartbeat.
- `retention`: once a day, after the core has deleted its old data.
- `written`: the pages, the receipts and the heartbeat have been written.
- `ended`: the tick lock is free again. Only `peer tick` and `peer run` have this stage, even after
  a tick that failed or did not start. Its jobs have no `authorization`, so they cannot have `acts`.

On a network drive, the receipts and the heartbeat may still be on their way in the last two stages,
and the lock is held until they have arrived; see `peer.service.tick.tidying`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Literal, get_args

from peer.home.extension_points import list_manifests
from peer.home.local_peer import LocalPeer
from peer.home.manifest import Manifest
from peer.home.safe_call import call_safely
from peer.home.tick_report import TickReport
from peer.trust.governance import refresh
from peer.trust.governance.authorization import Authorization, get_authorization
from soma_protocol.names import get_worker_pool
from soma_protocol.records import NamedTuple
from soma_registry.layout import PageName

Stage = Literal["processed", "sending", "retention", "written", "ended"]


class Postponer:
    """Decides when a tick makes its writes that are not urgent. This one makes them at once."""

    def release_waiters(self) -> None:
        """Note that the tick has only writes left, so that a turn or a person could go on."""

    def postpone(
        self, lane: str, step: Callable[[], None], is_outdated: Callable[[], bool] = bool
    ) -> None:
        """Run a step that can be repeated.

        Args:
            lane: The writes of one lane are made in order.
            step: Makes the writes.
            is_outdated: Returns whether a late write may have replaced a newer one.
        """
        step()


class Tick:
    """The state that the jobs of one tick share.

    Attributes:
        is_alone: Whether a bridge's other identities are left unticked.
        is_stopped: Whether the remaining jobs are left to the next tick.
        postponer: Runs the steps that are not urgent.
        authorization: The peer's authorization, from the `receive` phase on.
        received_pages: The pages to delete from the inbox, from the `receive` phase on.
    """

    authorization: Authorization
    received_pages: list[PageName]

    def __init__(
        self,
        peer: LocalPeer,
        report: TickReport,
        *,
        is_alone: bool,
        postponer: Postponer | None = None,
    ) -> None:
        self.postponer = postponer or Postponer()
        self.peer = peer
        self.report = report
        self.is_alone = is_alone
        self.is_stopped = False

    def refresh_permission(self) -> bool:
        """Re-read the halt orders, at most once a second, and return whether the peer may act."""
        refresh.refresh_documents(self.peer)
        self.authorization = get_authorization(self.peer)
        return self.authorization.may_act

    def run_jobs(self, jobs: Iterable[Job]) -> None:
        """Run those of some jobs that are permitted and due, in order."""
        is_pool_worker = bool(get_worker_pool(self.peer.name))
        for job in jobs:
            if self.is_stopped:
                return
            if is_pool_worker and not job.in_pools:
                continue
            if (not job.acts or self.authorization.may_act) and job.is_due(self):
                job.run(self)

    def run_stage(self, stage: Stage) -> None:
        """Run the extensions' jobs of one stage, in the order of their manifests."""
        for manifest in list_manifests():
            if not manifest.is_built_in:
                self._run_guarded(manifest, stage)
            elif stage in manifest.jobs:
                self.run_jobs(manifest.load(manifest.jobs[stage]))

    def _run_guarded(self, manifest: Manifest, stage: Stage) -> None:
        """Keep a problem open while a separate extension's jobs fail, and let the tick go on."""
        error = call_safely(self._run_checked, manifest, stage)
        problems, subject = self.peer.home.problems, f"{manifest.name} {stage}"
        now_ms = self.peer.clock.wall_ms()
        if error is not None:
            text = f"a job of the extension {manifest.name} failed: {error!r}"
            remedy = f"correct or remove {manifest.get_path('')}"
            self.report.problems.append(text)
            with self.peer.home.transaction():
                problems.open_or_update("extension_job", "warn", text, remedy, now_ms, subject)
        elif subject in problems.get_subjects("extension_job"):
            with self.peer.home.transaction():
                problems.resolve("extension_job", now_ms, subject)

    def _run_checked(self, manifest: Manifest, stage: Stage) -> None:
        if stage == "sending" and (unknown := manifest.jobs.keys() - get_args(Stage)):
            raise ValueError(f"{min(unknown)} is not one of {', '.join(get_args(Stage))}")
        if stage in manifest.jobs:
            self.run_jobs(manifest.load(manifest.jobs[stage]))


class Job(NamedTuple):
    """One step of a tick.

    Attributes:
        name: A short description.
        run: Does the work, and adds any problems to the tick's report.
        is_due: Returns a true value if there may be work. It must be cheap and import nothing.
        acts: Whether the job needs permission to act, which a halted or paused peer lacks.
        in_pools: Whether a member that joined with a pool's token runs the job.
    """

    name: str
    run: Callable[[Tick], object]
    is_due: Callable[[Tick], object] = lambda tick: True
    acts: bool = True
    in_pools: bool = True
