"""Divide a list of the dashboard into pages. The macro `pager` of `paging.html` links them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from markupsafe import escape

from peer.interfaces.web.models import PageRequest
from soma_protocol.errors import UsageError


class Paging(NamedTuple):
    """The part of a list that a page shows.

    Attributes:
        number: The number of that part, counted from 1.
        size: The number of items in a full part.
        total: The number of items in the whole list.
        parameter: The query parameter that has the number. Each list of a page has its own.
        query: The page's query, which the links to the other parts keep.
        starts: The index at which each part begins, if the parts differ in their number of items.
    """

    number: int
    size: int
    total: int
    parameter: str
    query: Mapping[str, str]
    starts: Sequence[int] = ()

    @property
    def start(self) -> int:
        """The index of the first item shown."""
        return self.starts[self.number - 1] if self.starts else (self.number - 1) * self.size

    @property
    def stop(self) -> int:
        """The index after the last item shown."""
        if self.starts:
            return [*self.starts, self.total][self.number]
        return min(self.start + self.size, self.total)

    def select[T](self, items: Sequence[T]) -> Sequence[T]:
        """Return the items to show, given the whole list."""
        return items[self.start : self.stop]

    def format_link(self, number: int) -> str:
        """Return the relative address of the part with a number."""
        return "?" + urlencode({**self.query, self.parameter: number})


def choose_paging(request: PageRequest, total: int, size: int, parameter: str = "page") -> Paging:
    """Return the requested part of a list, or its last part if the list has become shorter.

    Raises:
        UsageError: The query has something other than a number.
    """
    number = max(min(parse_number(request.query.get(parameter, "1")), -(-total // size)), 1)
    query = {name: value for name, value in request.query.items() if name != "done"}
    return Paging(number, size, total, parameter, query)


def choose_weighted_paging(
    request: PageRequest, weights: Sequence[int], budget: int, parameter: str = "page"
) -> Paging:
    """Do what `choose_paging` does for items of very different sizes.

    Args:
        request: The request for the page.
        weights: The size of each item, such as its bytes in the page.
        budget: The total weight of one part. A heavier item is a part of its own.
        parameter: The query parameter that has the part's number.
    """
    starts, used = [0], 0
    for index, weight in enumerate(weights):
        if used and used + weight > budget:
            starts.append(index)
            used = 0
        used += weight
    paging = choose_paging(request, len(starts), 1, parameter)
    return paging._replace(size=[*starts, len(weights)][1], total=len(weights), starts=starts)


def measure_html(text: str) -> int:
    """Return the number of bytes that a text takes in a page."""
    return len(escape(text).encode(errors="replace"))


def parse_number(text: str) -> int:
    """Return a natural number from an address, or raise `UsageError`."""
    if not (text.isdecimal() and len(text) <= 15):
        raise UsageError("the address has an invalid number", "follow a link of the dashboard")
    return int(text)
