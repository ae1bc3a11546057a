"""Somebody who looks at the pages of `peer web`, without a browser and without a port."""

from __future__ import annotations

import re
import socket
from html.parser import HTMLParser
from typing import Any

from starlette.testclient import TestClient

from peer.api.identity import Locator
from peer.api.peer import Peer
from peer.web import auth, server
from tests.support.peer_cli import PeerCli

ADDRESS = "lab-test.localhost:8420"
ORIGIN = f"http://{ADDRESS}"


def find_free_port() -> str:
    """A port that nobody has now."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return str(free.getsockname()[1])


class WebClient:
    """A browser with the link of a peer; `get` and `post` return what a page says."""

    def __init__(self, cli: PeerCli, name: str = "kay") -> None:
        self.located = Locator(home=str(cli.home), name=name, environment={}).identity()
        self.site = server.Dashboard(*self.located, ADDRESS)
        self.client = TestClient(
            server.create_app(self.site), base_url=ORIGIN, follow_redirects=False
        )

    def issue_login_token(self) -> str:
        """A new one, as `peer web` prints it."""
        with Peer(*self.located) as peer:
            return auth.issue_login_token(peer.home, peer.context.clock, peer.context.entropy)

    def log_in(self) -> WebClient:
        """With the link that counts once."""
        assert self.client.get("/enter", params={"t": self.issue_login_token()}).status_code == 200
        return self

    def use_a2a_token(self) -> WebClient:
        """Send a new A2A token with every later request."""
        with Peer(*self.located) as peer:
            token = auth.issue_a2a_token(peer.home, peer.context.clock, peer.context.entropy)
        self.client.headers["authorization"] = f"Bearer {token}"
        return self

    def get(self, path: str, code: int = 200) -> str:
        """A page."""
        reply = self.client.get(path)
        assert reply.status_code == code, reply.text
        return reply.text

    def json(self, path: str) -> Any:
        """What `/api/…` answers."""
        return self.client.get(f"/api/{path}").json()

    def post(self, path: str, code: int = 303, **form: str) -> str:
        """Send a form; the page that follows, or what says why there is none."""
        reply = self.client.post(path, data=form, headers={"origin": ORIGIN})
        assert reply.status_code == code, reply.text
        return self.get(reply.headers["location"]) if code == 303 else reply.text

    def find_form_id(self, page: str, path: str) -> str:
        """The number of the form for a path, as a page shows it."""
        found = re.search(
            rf'action="{re.escape(path)}".*?name="form" value="(\w+)"', page, re.DOTALL
        )
        assert found is not None, page
        return found[1]


class ParsedPage(HTMLParser):
    """What a browser would find in a page: elements, and everything that could act."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: set[str] = set()
        self.active_content: list[str] = []
        self.text = ""
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.add(tag)
        named = dict(attrs)
        if tag == "script" and named != {"src": "/live.js", "defer": None}:
            self.active_content.append(f"script {named}")
        self.active_content += [f"{tag} {name}" for name in named if name.startswith("on")]
        links = [named[name] or "" for name in ("href", "src", "action") if name in named]
        self.active_content += [link for link in links if not link.startswith(("/", "#", "?"))]

    def handle_data(self, data: str) -> None:
        self.text += data
