"""Checks that tests access a home's tables only through `tests.support.homes`.

A schema change then affects one helper instead of many tests.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from peer.home.storage import Home

TESTS = Path(__file__).resolve().parents[1]
STORES = {"db", *(name for name in vars(Home) if name[0] != "_")} - {
    "transaction",
    "close",
}
STORE_USE = re.compile(rf"home(?:\[|\.(?:{'|'.join(STORES)})\b(?!\"))")
SQL = re.compile(r"\b(?:SELECT .+ FROM|UPDATE \w+ SET|DELETE FROM|INSERT (?:OR \w+ )?INTO) ")
# Exempt are the helpers, the fault simulator, planted bugs (which quote product code) and tests of
# the storage itself.
EXEMPT = (
    "support/homes/",
    "support/servers/postgres.py",  # Its SQL is for PostgreSQL, not for a home.
    "agents/snapshots/test_files_in_use.py",  # Its SQL is for a database of an agent's own.
    "simulation/bugs/",
    "simulation/simulator/",
    "coding/code/simulation/checkers/",
    *(f"coding/code/simulation/{name}.py" for name in ("faults", "merge_queue", "user")),
    *(f"coding/code/simulation/{name}.py" for name in ("workers", "workload")),
    "crash/planted_bugs.py",
    "knowledge/storage/test_full_text_search.py",
    "service/migration/",
    "support/releases/",
    "extensions/search/test_vectors.py",
    "home/storage/test_schema.py",
    "home/storage/test_paths.py",
    "home/storage/test_quarantine_limits.py",
    "home/storage/test_query_cache.py",
    "home/storage/test_statistics.py",
    "bus/delivery/test_outbox_floods.py::test_one_author_filling_the_quarantine_does_not_evict_another_authors_content",
    "bus/delivery/test_outbox_floods.py::test_quarantine_tracks_a_limited_number_of_possibly_half_written_files",
    "fuzz/test_regressions.py::test_quarantine_stays_bounded_while_a_flood_of_invalid_files_is_being_read",
    "knowledge/insights/test_beliefs.py::test_pruning_keeps_insights_and_recently_endorsed_items",
    "knowledge/insights/test_beliefs.py::test_pruning_to_size_limit_deletes_oldest_insights_of_most_prolific",
    "bus/mail/test_erase.py::test_erasure_records_are_capped_for_remote_authors_but_not_for_own",
    "bus/mail/test_erase.py::test_erasure_during_the_absence_of_an_extension_applies_on_its_return",
    "property/test_knowledge.py::test_knowledge_topics_are_ranked_by_number_of_authors_not_number_of_messages",
    "coding/tasks/test_machine_faults.py::test_full_database_in_a_savepoint_is_not_called_damaged",
    "service/tick/test_retention.py::test_records_of_bogus_message_streams_and_damaged_pages_are_eventually_deleted",
    "service/tick/test_retention.py::test_author_claiming_huge_sequence_number_does_not_block_other_authors_messages",
    "service/tick/test_retention.py::test_cancelled_message_loses_its_text_and_its_record_is_deleted_after_a_year",
)


def accesses_storage(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(ast.Attribute(attr=owner) | ast.Name(id=owner), store):
            return owner.lstrip("_") == "home" and store in STORES
        case ast.Subscript(ast.Attribute(attr=owner) | ast.Name(id=owner), ast.Name()):
            return owner.lstrip("_") == "home"
        case ast.Constant(str(text)):
            return bool(SQL.search(text))
    return False


def find_storage_accesses() -> Iterator[str]:
    """Yield `file::function:line` for each use of a home's stores or of SQL in the tests."""
    for file in sorted(TESTS.rglob("*.py")):
        text = file.read_text(encoding="utf-8")
        if not STORE_USE.search(text) and not SQL.search(text):
            continue  # Parsing every file would take seconds.
        for definition in ast.parse(text).body:
            location = f"{file.relative_to(TESTS).as_posix()}::{getattr(definition, 'name', '')}"
            for node in filter(accesses_storage, ast.walk(definition)):
                yield f"{location}:{getattr(node, 'lineno', 0)}"


def test_tests_access_storage_only_through_helpers() -> None:
    locations = list(find_storage_accesses())
    violations = [location for location in locations if not location.startswith(EXEMPT)]
    assert not violations, "use a helper from `tests.support.homes`"
    unused = [
        prefix
        for prefix in EXEMPT
        if not any(location.startswith(prefix) for location in locations)
    ]
    assert not unused, "remove these entries from EXEMPT"
