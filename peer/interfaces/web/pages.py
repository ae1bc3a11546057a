"""The dashboard's pages. Each builder queries a peer and selects a template.

The data comes from the same calls as the `--json` output. Templates escape everything and show
other peers' text as quotations. A page's title states its most serious problem first. Forms are
handled in `peer.interfaces.web.actions`.
"""

from __future__ import annotations

import os
from functools import cache, partial

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from peer.extensions.code.web import merging
from peer.extensions.code.web.changes import build_lines_fragment
from peer.extensions.tasks.lifecycle.evidence import describe_evidence
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.web import plans, task_list, tasks
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import charts, filters, graphs, knowledge, messages, network, team
from peer.interfaces.web.markdown import render_markdown
from peer.interfaces.web.models import FormResult, Page, PageBuilder, PageRequest
from peer.kernel.base.clock import SystemEntropy
from peer.kernel.base.text import format_count, format_usd
from peer.kernel.mail.mailbox import Mailbox
from peer.trust.stewards.describe import format_key_fingerprint
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, SomaError, UsageError

MENU = (
    ("/", "Team"),
    ("/messages", "Messages"),
    ("/tasks", "Tasks"),
    ("/knowledge", "Knowledge"),
    ("/network", "Network"),
    ("/spending", "Spending"),
)


def render_page(peer: Peer, build_page: PageBuilder, request: PageRequest) -> str:
    """Build a dashboard page for a request and return its HTML."""
    return _render_template(peer, build_page(peer, request), request.form_result)


def render_error_page(peer: Peer, error: SomaError, submitted_text: str = "") -> str:
    """Return the HTML of an error page.

    Args:
        peer: The local peer.
        error: The error to show.
        submitted_text: The text of the failed form, shown so that the user need not retype it.
    """
    return _render_template(
        peer,
        Page(
            "error.html",
            "",
            "The request failed",
            {"text": str(error), "submitted_text": submitted_text},
        ),
    )


def render_login_redirect() -> str:
    """Return the HTML page that redirects a browser to the opening page after login."""
    return _load_templates().get_template("login_redirect.html").render()


def _render_template(peer: Peer, page: Page, form_result: FormResult | None = None) -> str:
    now_ms = peer.local.clock.wall_ms()
    action_items = (
        page.values["action_items"] if "action_items" in page.values else peer.action_items()
    )
    template = _load_templates().get_template(page.template)
    return template.render(
        page.values,
        title=page.title,
        menu_item=page.menu_item,
        menu=MENU,
        form_result=form_result,
        cluster=peer.identity.cluster,
        peer_name=peer.name,
        unread=peer.home.messages.count_inbox(),
        action_count=sum(item.needs_user for item in action_items),
        time_tag=partial(filters.render_time, now_ms),
        name_task=partial(_name_task, peer),
        keys=_get_member_keys(peer),
    )


@cache
def _load_templates() -> Environment:
    folder = os.path.join(os.path.dirname(__file__), "templates")
    environment = Environment(
        loader=FileSystemLoader(folder),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=filters.replace_control_characters,
    )
    environment.globals.update(
        liveness_history=charts.draw_liveness_history,
        box_height=graphs.BOX_HEIGHT,
        identicon=charts.draw_identicon,
        progress_bar=charts.draw_progress_bar,
        new_form_id=lambda: canonical.encode_base32(SystemEntropy().random_bytes(10)),
    )
    environment.filters.update(
        code=filters.render_inline_code,
        markdown=render_markdown,
        counted=partial(format_count, group_digits=True),
        usd=format_usd,
        state=filters.describe_state,
        evidence=describe_evidence,
        phase=filters.classify_task,
        fingerprint=format_key_fingerprint,
    )
    return environment


def _get_member_keys(peer: Peer) -> dict[str, str]:
    """Return each member's active public key by name, for drawing identicons."""
    members = Mailbox(peer.home, peer.identity).list_members()
    return {
        member["name"]: key["key"]
        for member in members
        for key in member["keys"]
        if key.get("state", "active") == "active"
    }


def _name_task(peer: Peer, task_id: str) -> str:
    """Return a task's name or the start of its text, or its short id if it has been deleted."""
    try:
        task = peer.home[TaskStore].get(task_id)
    except (NotFoundError, UsageError):
        return task_id[:8]
    return task.name or filters.format_title(task.text or task.method)


PAGE_ROUTES: tuple[tuple[str, PageBuilder], ...] = (
    ("/", team.build_team_page),
    ("/agents/{name}", team.build_agent_page),
    ("/messages", messages.build_messages_page),
    ("/messages/new", messages.build_compose_page),
    ("/messages/{id}", messages.build_messages_page),
    ("/knowledge", knowledge.build_knowledge_page),
    ("/knowledge/graph", knowledge.build_graph_page),
    ("/knowledge/{id}", knowledge.build_insight_page),
    ("/network", network.build_network_page),
    ("/tasks", task_list.build_task_list_page),
    ("/tasks/{id}", tasks.build_task_page),
    ("/changes/{id}", build_lines_fragment),
    ("/merge", merging.build_merge_page),
    ("/plans/{id}", plans.build_plan_page),
    ("/spending", tasks.build_usage_page),
)
