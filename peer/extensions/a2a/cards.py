"""Build the agent cards that describe members to A2A clients.

The public card needs no token, so it has only the name and the URL that the reader already knows.
"""

from __future__ import annotations

from peer.extensions.a2a.ledger import Kind, list_kinds
from peer.home.text import Row

PROTOCOL_VERSION = "1.0"
_SKILLS: dict[Kind, tuple[str, str]] = {
    "message": ("Answer a message", "Puts the text into the inbox, and returns the reply."),
    "task": ("Do a task", "Has an agent do the work in a sandbox, and returns its result."),
}


def build_public_card(name: str, url: str, default_kind: Kind) -> Row:
    """Build the card that any client may read.

    Args:
        name: The member to describe.
        url: The public URL of that member's endpoint.
        default_kind: The effect of a request to that URL that selects no skill.
    """
    skills = []
    for kind in sorted(list_kinds(), key=lambda kind: kind != default_kind):
        title, description = _SKILLS[kind]
        usage = f'Select it with the metadata {{"skill": "{kind}"}}.'
        if kind == default_kind:
            usage = "This is the default."
        skills.append(
            {"id": kind, "name": title, "description": f"{description} {usage}", "tags": [kind]}
        )
    abilities = "answers messages" + " and does tasks" * ("task" in list_kinds())
    return {
        "name": name,
        "description": f"{name} {abilities}.",
        "version": "1",  # The version of this interface; that of the program is not disclosed.
        "supportedInterfaces": [
            {"url": url, "protocolBinding": "JSONRPC", "protocolVersion": PROTOCOL_VERSION}
        ],
        "capabilities": {"streaming": False, "pushNotifications": False},
        "defaultInputModes": ["text/plain"],
        "defaultOutputModes": ["text/plain", "application/octet-stream"],
        "securitySchemes": {"bearer": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}},
        "securityRequirements": [{"schemes": {"bearer": {}}}],
        "skills": skills,
    }
