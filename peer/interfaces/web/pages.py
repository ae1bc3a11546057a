"""The dashboard's pages. Each builder queries a peer and selects a template.

The data comes from the same calls as the `--json` output. Templates escape everything and show
other peers' text as quotations. A page's title states its most serious problem first. Forms are
received in `peer.interfaces.web.submissions`.
"""

from __future__ import annotations

import os
from functools import cache, partial

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from peer.agents.requests.models import format_elapsed
from peer.agents.requests.records import list_own_agents
from peer.agents.requests.store import RequestStore
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.save_attachments import sanitize_filename
from peer.home.clock import SystemEntropy
from peer.home.text import format_count, format_known_cost
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import format_size
from peer.interfaces.operation import find_operation
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.hooks import refresh_views
from peer.interfaces.web import (
    agent,
    approvals,
    charter,
    charts,
    filters,
    graphs,
    messages,
    operation_forms,
    requests,
    rules,
    spending,
    team,
)
from peer.interfaces.web.forms.commands import build_commands_page
from peer.interfaces.web.forms.fields import list_fields, make_form_id
from peer.interfaces.web.forms.submissions import MAX_UPLOAD_BYTES
from peer.interfaces.web.forms.wording import build_error_page
from peer.interfaces.web.knowledge import routes as knowledge_routes
from peer.interfaces.web.mail import attachments
from peer.interfaces.web.markdown import render_markdown
from peer.interfaces.web.models import (
    PAGES,
    FormResult,
    Page,
    PageBuilder,
    PageRequest,
    Pages,
)
from peer.interfaces.web.network.page import build_network_page
from peer.membership.stewards.describe import format_key_fingerprint
from peer.trust.approvals.kinds import format_id, is_rule, suggest_decision
from peer.trust.approvals.presentation import describe_origin, escape_text
from peer.trust.approvals.wording import list_call_fields
from peer.trust.policy import list_own_machines
from soma_protocol import canonical
from soma_protocol.errors import SomaError

_CORE_PAGES = Pages(
    folder=os.path.dirname(__file__),
    pages={
        "/": team.build_team_page,
        "/approvals": rules.build_rules_page,
        "/approvals/{id}": approvals.build_approval_page,
        "/approvals/{id}/rule": rules.build_new_rule_page,
        "/agents/{name}": agent.build_agent_page,
        "/agents/{name}/undo/{turn}": agent.build_undo_page,
        "/requests": requests.build_requests_page,
        "/requests/{id}": requests.build_request_page,
        "/messages": messages.build_messages_page,
        "/messages/new": messages.build_compose_page,
        "/messages/{id}": messages.build_messages_page,
        **knowledge_routes.PAGE_ROUTES,
        "/network": build_network_page,
        "/spending": spending.build_usage_page,
        "/run": build_commands_page,
    },
    forms={
        "/run/{path:path}": operation_forms.submit_form,
        "/agents/{name}/undo/{turn}": agent.submit_undo,
        "/approvals": approvals.decide_selected,
        "/approvals/{id}/rule": rules.continue_new_rule,
        "/approvals/{id}/revoke": rules.revoke_unused,
        "/approvals/{id}/{decision}": approvals.decide_approval,
        "/charter/goals": charter.add_goal,
        "/charter/values": charter.add_value,
        **knowledge_routes.FORM_ROUTES,
        "/agents/{name}/send": agent.send_message,
    },
    files={
        "/files/{id}/{number}/{name}": attachments.read_file,
        "/messages/{id}/text": messages.read_message,
        "/agents/{name}/notes/{path:path}": agent.read_notes,
        "/agents/{name}/routines/{routine}": agent.read_routine,
    },
)


def list_page_sets() -> list[Pages]:
    """Return the pages of the core, and then those of each extension after its requirements."""
    return [_CORE_PAGES, *PAGES.load_all()]


def list_folders(name: str) -> list[str]:
    """Return the directories `templates` or `static` of the core and of the extensions."""
    folders = (
        os.path.join(page_set.folder, name) for page_set in list_page_sets() if page_set.folder
    )
    return list(filter(os.path.isdir, folders))


def build_page(peer: Peer, builder: PageBuilder, request: PageRequest) -> Page:
    """Build a dashboard page for a request, with the revisions of extensions."""
    page = builder(peer, request)
    for page_set in list_page_sets():
        if revise := page_set.revisions.get(page.template):
            page = revise(peer, page)
    return page


def render_page(peer: Peer, builder: PageBuilder, request: PageRequest) -> str:
    """Build a dashboard page for a request and return its HTML."""
    return _render_template(peer, build_page(peer, builder, request), request.form_result)


def render_error_page(peer: Peer, error: SomaError) -> str:
    """Return the HTML that replaces a page which cannot be built."""
    return _render_template(peer, build_error_page(error, {}))


def render_login_redirect() -> str:
    """Return the HTML page that redirects a browser to the opening page after login."""
    return _load_templates().get_template("login_redirect.html").render()


def _render_template(peer: Peer, page: Page, form_result: FormResult | None = None) -> str:
    now_ms = peer.local.clock.wall_ms()
    action_items = page.values.get("action_items")
    if action_items is None:
        refresh_views(peer.local)
        action_items = list_action_items(peer.local, summarize=False)
    agents = list(map(peer.local.full_address, list_own_agents(peer.local)))
    from_agents = peer.home[RequestStore].count_unread(agents)
    template = _load_templates().get_template(page.template)
    return template.render(
        page.values,
        title=page.title,
        menu_item=page.menu_item,
        menu=_build_menu(),
        form_result=form_result,
        cluster=peer.identity.cluster,
        peer_name=peer.name,
        own_machines={peer.name, *list_own_machines(peer.local)},
        counts={
            "Team": sum(item.needs_user for item in action_items),
            "Requests": from_agents,
            "Messages": peer.home.messages.count_inbox() - from_agents,
        },
        time_tag=partial(filters.render_time, now_ms),
        zone=filters.format_zone(now_ms),
        keys=_get_member_keys(peer),
    )


@cache
def _load_templates() -> Environment:
    environment = Environment(
        loader=FileSystemLoader(list_folders("templates")),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=filters.replace_control_characters,
    )
    environment.globals.update(
        parts=_list_templates,
        get_operation=find_operation,
        list_fields=list_fields,
        make_form_id=make_form_id,
        suggest_decision=suggest_decision,
        format_id=format_id,
        describe_origin=describe_origin,
        escape_text=escape_text,
        is_heading_complete=approvals.is_heading_complete,
        is_rule=is_rule,
        list_call_fields=list_call_fields,
        list_form_fields=approvals.list_form_fields,
        needs_passphrase=approvals.needs_passphrase,
        summarize_values=approvals.summarize_values,
        max_upload_bytes=MAX_UPLOAD_BYTES,
        box_height=graphs.BOX_HEIGHT,
        identicon=charts.draw_identicon,
        progress_bar=charts.draw_progress_bar,
        new_form_id=lambda: canonical.encode_base32(SystemEntropy().random_bytes(10)),
    )
    environment.filters.update(
        code=filters.render_sentence,
        quoting=filters.render_quoting_sentence,
        markdown=render_markdown,
        counted=partial(format_count, group_digits=True),
        usd=format_known_cost,
        elapsed=format_elapsed,
        size=format_size,
        file_name=sanitize_filename,
        fingerprint=format_key_fingerprint,
    )
    for page_set in list_page_sets():
        environment.filters.update(page_set.filters)
    return environment


def _list_templates(place: str) -> list[str]:
    return [page_set.parts[place] for page_set in list_page_sets() if place in page_set.parts]


def _build_menu() -> list[tuple[str, str]]:
    return [
        ("/", "Team"),
        ("/requests", "Requests"),
        ("/messages", "Messages"),
        *(entry for page_set in list_page_sets() for entry in page_set.menu),
        ("/knowledge", "Knowledge"),
        ("/network", "Network"),
        ("/spending", "Spending"),
        ("/run", "Commands"),
    ]


def _get_member_keys(peer: Peer) -> dict[str, str]:
    """Return each member's active public key by name, for drawing identicons."""
    members = Mailbox(peer.home, peer.identity).list_members()
    return {
        member["name"]: key["key"]
        for member in members
        for key in member["keys"]
        if key.get("state", "active") == "active"
    }
