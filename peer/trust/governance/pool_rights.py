"""Decide which items are accepted from a pool worker (POOL-7).

Any holder of the token can become a worker, so the receiver applies this allowlist before it stores
an item. A kind is refused unless an extension lists it in `worker_items`, with a function that
accepts the body. The item's receiver then checks that the work in question is that worker's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from peer.home.extension_points import ExtensionPoint
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.messages import Body, Item
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, Page
from soma_protocol.records import replace

_WORKER_ITEMS = ExtensionPoint[Callable[[Body | None], bool]]("worker_items")


def _is_allowed(kind: str, body: Body | None) -> bool:
    accepts = _WORKER_ITEMS.load(kind)
    return accepts is not None and accepts(body)


def restrict_worker_page(page: Page) -> Page:
    """Return a pool worker's page with a violation in the place of each forbidden item.

    Raises:
        RuleError: The page is addressed to the whole cluster.
    """
    if page.header.audience == ALL:
        raise RuleError("POOL-7", "a pool worker may not publish")
    violation = RuleError("POOL-7", "a pool worker may only report on its tasks")
    items = tuple(
        violation if isinstance(item, Item) and not _is_allowed(item.head.kind, item.body) else item
        for item in page.items
    )
    return replace(page, items=items)


def check_pool_mail(sender: str, recipients: Iterable[str], bodies: Iterable[Body]) -> None:
    """Raise UsageError for mail from or to a pool worker, which would be refused or never read.

    Args:
        sender: The local peer's name.
        recipients: The recipients' addresses.
        bodies: The items to send.
    """
    worker = next(filter(get_worker_pool, (sender, *recipients)), None)
    if worker and not all(_is_allowed(body.kind, body) for body in bodies):
        raise UsageError(
            f"{worker} is a pool worker, which exchanges nothing but tasks",
            "put the text in the task's result" if worker == sender else "steer its task instead",
        )
