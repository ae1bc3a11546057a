"""Find the dashboard's pages by following their links, as a user would."""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Iterable
from html import unescape
from typing import NamedTuple
from urllib.parse import parse_qsl, urldefrag, urljoin, urlsplit

from starlette.routing import compile_path

from tests.support.web_client import WebClient, list_get_routes

PAGE_LIMIT_BYTES = 150_000


class CrawledPage(NamedTuple):
    """A page's path with its query, the template of its route, and its size in bytes."""

    path: str
    route: str
    size: int


def crawl_pages(web: WebClient, per_form: int, starts: Iterable[str] = ()) -> list[CrawledPage]:
    """Return the pages that links lead to, and assert that each route is among them.

    Args:
        web: A client that is logged in.
        per_form: The number of pages to open for each route and set of query parameters.
        starts: Further paths to begin with, besides the routes without parameters.
    """
    patterns = {route: compile_path(route)[0] for route in list_get_routes()}
    queue = deque([*(route for route in patterns if "{" not in route), *starts])
    pages: dict[str, CrawledPage] = {}
    counts: Counter[tuple[str, ...]] = Counter()
    while queue:
        address = urlsplit(path := queue.popleft())
        route = next((name for name, each in patterns.items() if each.match(address.path)), "")
        query = dict(parse_qsl(address.query))
        form = (route, *sorted(query))
        # The lists of a page are paged independently, so their combinations show nothing new.
        is_combination = sum(value.isdecimal() for value in query.values()) > 1
        if not route or is_combination or path in pages or counts[form] >= per_form:
            continue
        counts[form] += 1
        html = web.get(path)
        pages[path] = CrawledPage(path, route, len(html.encode()))
        links = re.findall(r'<a [^>]*?href="([/?][^"]*)"', html)
        queue += (urldefrag(urljoin(path, unescape(link))).url for link in links)
    missing = patterns.keys() - {page.route for page in pages.values()}
    assert not missing, f"no link leads to {missing}; add its data to busy_dashboard.py"
    return list(pages.values())
