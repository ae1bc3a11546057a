"""Only `tests.support.homes` knows how a home is stored, so that a change of a table touches one place."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from peer.storage import Home

TESTS = Path(__file__).resolve().parents[1]
STORES = {"db", *(name for name in vars(Home) if name[0] != "_")} - {
    "transaction",
    "unload",
    "close",
}
SQL = re.compile(r"\b(?:SELECT .+ FROM|UPDATE \w+ SET|DELETE FROM|INSERT (?:OR \w+ )?INTO) ")
# Free are planted bugs, which quote the program, and tests whose very subject is one store.
FREE = (
    "homes/",
    "simulation/bugs/",
    "crash/planted.py",
    "integration/test_encrypted.py::test_send_keeps_its_own_encrypted_messages_as_long_as_the_item",
    "integration/test_erasing.py::test_a_member_who_takes_back_without_end_is_believed_so_often",
    "integration/test_knowledge.py::test_of_too_much_the_oldest_of_those_go_who_said_most",
    "integration/test_knowledge.py::test_what_is_old_is_known_no_more_unless_somebody_speaks_of_it",
    "integration/test_outbox_floods.py::test_of_too_many_files_to_look_at_again_the_bound_stays",
    "integration/test_outbox_floods.py::test_the_bytes_of_others_stay_in_a_flood_of_large_files",
    "integration/test_retention.py::test_a_floor_beyond_all_measure_costs_nothing",
    "integration/test_retention.py::test_what_a_hostile_member_makes_up_does_not_pile_up",
    "integration/test_retention.py::test_what_was_put_away_is_known_for_a_year",
    "integration/test_struck_files.py::test_the_quarantine_keeps_its_bound_while_a_flood_is_read",
    "integration/test_terms.py::test_a_damaged_database_of_an_earlier_version_loses_no_table",
    "property/test_knowledge.py::test_who_says_much_makes_no_topic_a_main_one",
    "unit/test_census.py",
    "unit/test_held.py",
    "unit/test_home_files.py",
    "unit/test_home_log.py",
    "unit/test_home_migrations.py",
    "unit/test_quarantine_bounds.py",
    "unit/test_recalled.py",
    "unit/test_search.py",
    "unit/test_vectors.py",
)


def _reaches(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(ast.Attribute(attr=owner) | ast.Name(id=owner), store):
            return owner.lstrip("_") == "home" and store in STORES
        case ast.Constant(str(text)):
            return bool(SQL.search(text))
    return False


def _places() -> Iterator[str]:
    """`file::function:line` of whatever names a store of a home, or a table."""
    for file in sorted(TESTS.rglob("*.py")):
        text = file.read_text(encoding="utf-8")
        if not re.search(rf"home\.(?:{'|'.join(STORES)})\b(?!\")", text) and not SQL.search(text):
            continue  # to parse them all takes seconds
        for top in ast.parse(text).body:
            place = f"{file.relative_to(TESTS).as_posix()}::{getattr(top, 'name', '')}"
            for node in filter(_reaches, ast.walk(top)):
                yield f"{place}:{getattr(node, 'lineno', 0)}"


def test_tests_reach_stores_and_tables_through_named_helpers() -> None:
    places = list(_places())
    assert [one for one in places if not one.startswith(FREE)] == [], "ask `tests.support.homes`"
    assert [one for one in FREE if not any(place.startswith(one) for place in places)] == []
