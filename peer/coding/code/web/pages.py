"""The dashboard's routes for reviewing and merging changes."""

from __future__ import annotations

import os
from functools import partial

from peer.coding.code.web import changes, merging, review
from peer.coding.tasks.web.tasks import name_task
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import ItemLink, Page, Pages


def _link_merges(peer: Peer, page: Page) -> Page:
    links = {
        item: ItemLink(name_task(peer, item.subject), f"/tasks/{item.subject}", "Review")
        if item.subject
        else ItemLink("", "/merge", "Review")
        for item in page.values["status"].action_items
        if item.kind == "merge"
    }
    return page.with_values(item_links=page.values["item_links"] | links)


PAGES = Pages(
    folder=os.path.dirname(__file__),
    pages={
        "/tasks/{id}": review.build_review_page,
        "/merge": merging.build_merge_page,
    },
    forms={
        "/merge": merging.start_merge,
        "/rebase": merging.start_rebase,
        "/tasks/{id}/{action}": review.control_task,
    },
    files={"/changes/{key}/{side}": changes.read_preview},
    revisions={
        "team.html": _link_merges,
        "merge.html": lambda peer, page: page.with_values(name_task=partial(name_task, peer)),
    },
)
