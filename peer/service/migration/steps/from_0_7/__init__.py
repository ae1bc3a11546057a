"""The step from 0.7 to 0.8. Each module converts one kind of data."""

from __future__ import annotations

from peer.service.migration.steps.from_0_7.bindings import bind_names
from peer.service.migration.steps.from_0_7.dependencies import list_dependencies
from peer.service.migration.steps.from_0_7.listings import add_listings
from peer.service.migration.steps.from_0_7.mail_rules import add_deliveries, report_mail_rules
from peer.service.migration.steps.from_0_7.notices import record_notices
from peer.service.migration.steps.from_0_7.origins import add_origins
from peer.service.migration.steps.from_0_7.private_insights import mark_private_input
from peer.service.migration.steps.from_0_7.runs import merge_runs
from peer.service.migration.steps.from_0_7.searches import note_lost_searches
from peer.service.migration.steps.from_0_7.stopped_handoffs import cancel_stopped_handoffs

PHASES = (
    add_origins,
    add_deliveries,
    mark_private_input,
    note_lost_searches,
    record_notices,
    report_mail_rules,
    bind_names,
    list_dependencies,
    add_listings,
    cancel_stopped_handoffs,
    merge_runs,
)
