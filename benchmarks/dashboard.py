"""The time of the dashboard's pages after a year of turns, compared with that after two days.

An agent answers one question an hour. The last two days are real turns. The rest of the year
consists of copies of their rows, with other ids and earlier times.

The size of the largest page is measured on another network, with ten times the usual data.
"""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing
from operator import attrgetter

from benchmarks.copies import isolate_commands, open_shop
from benchmarks.measure import print_verdict
from soma_protocol import HOUR_MS
from tests.support.busy_dashboard import BUSY_PATHS, create_busy_laptop
from tests.support.web_client import WebClient
from tests.support.web_crawl import PAGE_LIMIT_BYTES, crawl_pages

ROUNDS = 9
REAL_TURNS = 48
COPIES = 182
MAX_RATIO = 2
FACTOR = 10
TARGETS = (
    f"after a year, a page takes at most {MAX_RATIO} times as long as after two days",
    f"at {FACTOR} times the usual data, no page has more than {PAGE_LIMIT_BYTES:,} bytes",
)
_ID = "substr({}, 4) || printf('%03d', :copy)"
_NUMBER = "{} - 10000 * :copy"
_TIME = f"{{}} - {REAL_TURNS * HOUR_MS} * :copy"
# The copies have negative row ids.
_CHANGES = {
    "item": {"row_id": _NUMBER, "id": _ID, "thread": _ID, "stored_at": _TIME},
    "request": {"rowid": _NUMBER, "id": _ID, "added_at": _TIME},
    "turn": {
        "id": _NUMBER,
        "journal_id": _NUMBER,
        "started_at": _TIME,
        "ended_at": _TIME,
        "request_id": _ID,
    },
    "turn_cause": {"row_id": _NUMBER, "journal_id": _NUMBER, "subject": _ID, "request_id": _ID},
    "journal_entry": {"id": _NUMBER, "journal_id": _NUMBER, "result": _ID},
}


def _add_history(path: str) -> None:
    with closing(sqlite3.connect(path)) as database, database:
        for table, changes in _CHANGES.items():
            columns = [row[1] for row in database.execute(f"PRAGMA table_info({table})")]
            columns = [*dict.fromkeys([*columns, *changes])]
            values = ", ".join(changes.get(name, "{}").format(name) for name in columns)
            database.executemany(
                f"INSERT INTO {table} ({', '.join(columns)})"
                f" SELECT {values} FROM {table} WHERE rowid > 0",
                [{"copy": number + 1} for number in range(COPIES)],
            )


def _measure_ms(web: WebClient, path: str, rounds: int) -> float:
    times = []
    for _ in range(rounds):
        start = time.process_time()
        web.get(path)
        times.append(time.process_time() - start)
    return 1000 * min(times)


def _measure_largest_page() -> None:
    with isolate_commands() as (base, patch):
        web = WebClient(create_busy_laptop(base, patch, FACTOR)).log_in()
        page = max(crawl_pages(web, per_form=4, starts=BUSY_PATHS), key=attrgetter("size"))
    bound = f"≤ {PAGE_LIMIT_BYTES:,} bytes"
    result = f"{page.size:,} ({page.path})"
    print_verdict("the largest page", bound, result, page.size <= PAGE_LIMIT_BYTES)


def _measure_growth(rounds: int) -> None:
    """Measure the CPU time of each page `rounds` times, before and after the history is added."""
    with open_shop() as shop:
        web = WebClient(shop.server, "server").log_in()
        for number in range(REAL_TURNS):
            shop.ask(f"Has order {number} left?")
        shop.server("inbox", "--mark-read")
        request_id = shop.server("request", "list", "--all", "--json").json[0]["id"]
        request_path = f"/requests/{request_id[:8]}"
        paths = (
            "/",
            "/requests",
            "/requests?view=goals",
            request_path,
            "/agents/clerk",
            "/messages",
            "/knowledge",
            "/network",
            "/spending",
        )
        before = {path: _measure_ms(web, path, rounds) for path in paths}
        for peer in (shop.host, shop.agent):
            _add_history(peer.home.db.path)
        for path, early_ms in before.items():
            late_ms = _measure_ms(web, path, rounds)
            result = f"{late_ms / early_ms:.2f} ({late_ms:.0f} ms)"
            print_verdict(path, f"≤ {MAX_RATIO}", result, late_ms <= MAX_RATIO * early_ms)


def run(rounds: int) -> None:
    """Measure each page's time `rounds` times, and then the size of the largest page."""
    _measure_growth(rounds)
    _measure_largest_page()
