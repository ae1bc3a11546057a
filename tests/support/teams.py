"""Copies of the teams in `sample_network/`, and a local server in place of Stripe."""

from __future__ import annotations

import json
import runpy
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from peer.agents.connections.transport import Call
from tests.support.servers.raw_http import Request, build_response, serve_http

TEAMS = Path(__file__).parents[2] / "sample_network" / "teams"
STRIPE_KEY = "made-up-7Qm2Vx9Lk4"
MAIL_PASSWORD = "made-up-4Hn8Wc3Rt6"
FIRST_MAIL = "Please confirm that this has reached you."  # From docs/guides/mail.md.
StripeLists = dict[str, list[dict[str, Any]]]


def copy_team(name: str, parent: Path) -> Path:
    """Copy a shipped team into a directory, and return the copy."""
    return Path(shutil.copytree(TEAMS / name, parent / name))


def set_mail_servers(inbox: Path, imap_url: str, smtp_url: str) -> None:
    """Make the mail guide's edit in a copy of the team `inbox`, for bookings@example.org."""
    path = inbox / "assistant/agent.toml"
    text = path.read_text().replace("you@", "bookings@")
    text = text.replace("imaps://imap.example.org", imap_url)
    path.write_text(text.replace("smtps://smtp.example.org", smtp_url))


@contextmanager
def serve_stripe(shop: Path) -> Iterator[StripeLists]:
    """Point a copy of the shop at a local server, and yield its lists. It sold yesterday."""
    stand_ins = runpy.run_path(str(shop / "stand_ins.py"))
    noon = datetime.now().astimezone().replace(hour=12) - timedelta(days=1)
    for charge in stand_ins["CHARGES"]:
        charge["created"] += int(noon.timestamp()) - stand_ins["CREATED"]

    def respond(request: Request) -> bytes:
        if request.headers.get("authorization") != f"Bearer {STRIPE_KEY}":
            return build_response(status=401)
        if request.body and request.headers["content-type"] != "application/x-www-form-urlencoded":
            return build_response(status=400)
        call = Call("stripe", request.method, request.target.removeprefix("/v1"), request.body)
        status, body = stand_ins["stripe"](call)
        return build_response(json.dumps(body), status)

    with serve_http(respond) as (url, _):
        for path in shop.glob("*/agent.toml"):
            path.write_text(path.read_text().replace("https://api.stripe.com", url))
        yield stand_ins["LISTS"]
