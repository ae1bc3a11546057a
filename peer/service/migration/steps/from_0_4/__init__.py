"""The step from 0.4 to 0.5.

documents  The signed rules that later versions cannot enforce.
settings   The renamed and the removed settings.
tasks      The tasks, whose protocol between machines has changed.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

from peer.service.migration.steps.from_0_4.documents import check_documents
from peer.service.migration.steps.from_0_4.settings import convert_settings
from peer.service.migration.steps.from_0_4.tasks import convert_tasks
from peer.service.migration.steps.stored_peer import StoredPeer

# The owner is told each sentence if the old database has such rows.
_NOTES = {
    "key_value WHERE name GLOB 'access_approval:*' OR name GLOB 'tool_approval:*'": (
        "Approvals of hosts, ports and MCP servers have ended; `peer approve` will ask again."
    ),
    "key_value WHERE name GLOB 'autonomy_*'": "Autonomy has ended; see `peer agent add`.",
    "document WHERE json_extract(CAST(data AS TEXT), '$.signed.linked[0]') IS NOT NULL": (
        "Insights now cross links without a review period, and agents that you add may read a "
        "linked cluster's without an endorsement."
    ),
    "imported_path WHERE is_followed": (
        "Files are no longer followed; repeat `peer knowledge import` after a change."
    ),
    "proposal": "Votes work differently now, so the earlier ones are only in the backup.",
}


def _convert_tables(peer: StoredPeer) -> None:
    peer.notes += [text for rows, text in _NOTES.items() if peer.has_rows(rows)]
    peer.run_script(Path(__file__).with_name("tables.sql"))


def _add_files(peer: StoredPeer) -> None:
    """Add the files that replace a peer's own job, service, skills and record of variables."""
    if (skills := peer.folder / "brain" / "skills").is_dir():
        if not os.path.lexists(target := peer.folder / "skills"):
            shutil.rmtree(copy := target.with_suffix(".new"), ignore_errors=True)
            shutil.copytree(skills, copy, symlinks=True)
            os.replace(copy, target)
        peer.notes.append(f"Your skills are now read from {target}.")
    has_service = (peer.folder / "service.json").exists()
    has_job = any(peer.name in job or peer.address in job for job in peer.system.list_jobs())
    if has_job or has_service or (peer.folder / "service-on-demand.json").exists():
        (peer.folder / "scheduled").touch(0o600)
    if has_service:
        (peer.folder / "service.enabled").touch(0o600)
    record = peer.folder.parent.parent / "environment.json"
    if (variables := peer.get_state("user_environment")) and not record.exists():
        draft = record.with_suffix(".new")
        draft.touch(0o600)
        draft.write_text(json.dumps([{}, *json.loads(variables)]), encoding="utf-8")
        os.replace(draft, record)
    peer.urgent_notes.append(
        "Run `peer setup`, which updates the scheduled job and connected programs."
    )


PHASES = (check_documents, convert_settings, _convert_tables, convert_tasks, _add_files)
