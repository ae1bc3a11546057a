"""The `hand_off` tool of a session."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.delegation.tools.task_access import TaskAccess
from peer.coding.delegation.tools.team_tools import format_state
from peer.coding.handoff.actions import submit_prepared_handoff
from peer.coding.handoff.prepare import prepare_handoff
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.storage.options import TaskOptions
from peer.home.untrusted import quote_untrusted
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import sanitize_line


class HandoffTool:
    """The `hand_off` tool of one session. It is not pre-approved."""

    def __init__(self, access: TaskAccess) -> None:
        self._access = access
        self._previewed_handoff: object = None

    def hand_off(
        self, peer: Peer, *, text: str = "", on: str = "", engine: str = ""
    ) -> Iterator[str]:
        """Have another machine or agent continue this conversation and its uncommitted files."""
        local = peer.local
        options = TaskOptions(on=on, engine=engine, repo=self._access.resolve_repository(local))
        handoff = prepare_handoff(local, text, options, "agent")
        # The permission prompt shows only the arguments, not the files or the default recipient.
        content = (handoff.request.key, handoff.request.tasks)
        if handoff.steps and content != self._previewed_handoff:
            self._previewed_handoff = content
            yield "Nothing was sent yet. Show your user this, then repeat the call to send it:"
            yield from map(quote_untrusted, (*handoff.steps, *handoff.warnings))
            return
        notes = list[str]()
        task, _ = submit_prepared_handoff(peer.local, handoff, notes.append)
        self._access.added_ids.add(task.id)
        status = assess_start(local, [task.id])
        notes.append(status.summary)
        if status.is_pending or status.is_stopped:
            notes.append("keep this machine awake until `peer status` says otherwise")
        notes.append("`peer handoff back` returns the work")
        yield format_state(task)
        yield "Stop working on this change, and tell your user:"
        yield from (f"- {sanitize_line(note)}" for note in notes)
