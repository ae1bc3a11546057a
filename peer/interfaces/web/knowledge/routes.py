"""The paths of the pages and forms for knowledge."""

from __future__ import annotations

from peer.interfaces.web.knowledge import forms, graph, insight, lists
from peer.interfaces.web.models import FormHandler, PageBuilder

PAGE_ROUTES: dict[str, PageBuilder] = {
    "/knowledge": lists.build_knowledge_page,
    "/knowledge/topics": lists.build_topics_page,
    "/knowledge/mutes": lists.build_mutes_page,
    "/knowledge/graph": graph.build_graph_page,
    "/knowledge/{id}": insight.build_insight_page,
}
FORM_ROUTES: dict[str, FormHandler] = {
    "/knowledge/{id}/cancel": forms.cancel_publication,
    "/knowledge/{id}/edit": forms.edit_insight,
    "/knowledge/{id}/retract": forms.retract_insight,
    "/knowledge/{id}/standing": forms.make_standing,
}
