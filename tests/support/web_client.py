"""An in-process test client for the `peer web` dashboard, without a browser or a port."""

from __future__ import annotations

import re
from html.parser import HTMLParser
from pathlib import Path

from starlette.testclient import TestClient

from peer.interfaces.api.peer import Peer
from peer.interfaces.locator import Locator
from peer.interfaces.web import auth, pages, server
from tests.support.peer_cli import PeerCli, make_network

ADDRESS = "lab-test.localhost:8420"
ORIGIN = f"http://{ADDRESS}"
OWN_SCRIPTS = (
    {"src": "/idiomorph.js", "defer": None},
    {"src": "/forms.js", "type": "module"},
    {"src": "/network.js", "type": "module"},
    {"src": "/task_form.js", "type": "module"},
)


class WebClient:
    """A test client for one peer's dashboard. `get` and `post` return the page's HTML."""

    def __init__(self, cli: PeerCli, name: str = "kay") -> None:
        home = cli.environment["PEER_HOME"]
        self.located = Locator(home=home, name=name, environment={}).identity()
        self.site = server.Dashboard(*self.located, ADDRESS)
        self.client = TestClient(
            server.create_app(self.site), base_url=ORIGIN, follow_redirects=False
        )

    def issue_login_token(self) -> str:
        """Create a login token, as `peer web` does for its link."""
        with Peer(*self.located) as peer:
            return auth.issue_login_token(peer.home, peer.local.clock, peer.local.entropy)

    def log_in(self) -> WebClient:
        """Log in with a new single-use token."""
        assert self.client.get("/enter", params={"t": self.issue_login_token()}).status_code == 200
        return self

    def look_at_share(self) -> WebClient:
        """Look for an outage and for applicants, as the sync of an open page does."""
        with self.site.open_peer() as peer:
            self.site.sync.look(peer)
        return self

    def get(self, path: str, code: int = 200) -> str:
        """Request a page, assert its status code, and return its body."""
        response = self.client.get(path)
        assert response.status_code == code, response.text
        return response.text

    def post(self, path: str, code: int = 303, **form: str) -> str:
        """Submit a form, and return the page that it redirects to or the error page."""
        response = self.client.post(path, data=form, headers={"origin": ORIGIN})
        assert response.status_code == code, response.text
        return self.get(response.headers["location"]) if code == 303 else response.text

    def find_form_id(self, page: str, path: str) -> str:
        """Return the id of the form on a page that posts to `path`."""
        match = re.search(
            rf'action="{re.escape(path)}".*?name="form" value="(\w+)"', page, re.DOTALL
        )
        assert match is not None, page
        return match[1]


def list_get_routes() -> list[str]:
    """Return the path templates of all pages, including those of extensions."""
    return [path for page_set in pages.list_page_sets() for path in page_set.pages]


def make_dashboard_network(base: Path) -> PeerCli:
    """Create a network of three peers and `kay`, their steward's mailbox."""
    cli = make_network(base)
    cli("join", str(cli.share), "--name", "kay")
    cli("member", "admit", "kay", "--steward")
    cli("tick", "--as", "kay")
    return cli


def fill_decision(page: str) -> dict[str, str]:
    """Return the fields that accept or merge the results on a page, with every finding ticked."""
    fields = dict(re.findall(r'name="(result|selection)" value="([^"]*)"', page))
    return fields | dict.fromkeys(re.findall(r'name="(accept-[^"]+)"', page), "on")


class ParsedPage(HTMLParser):
    """A page's tags, its text, and any active content such as scripts or external links."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: set[str] = set()
        self.active_content: list[str] = []
        self.text = ""
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.add(tag)
        attributes = dict(attrs)
        if tag == "script" and attributes not in OWN_SCRIPTS:
            self.active_content.append(f"script {attributes}")
        self.active_content += [f"{tag} {name}" for name in attributes if name.startswith("on")]
        links = [attributes[name] or "" for name in ("href", "src", "action") if name in attributes]
        self.active_content += [link for link in links if not link.startswith(("/", "#", "?"))]

    def handle_data(self, data: str) -> None:
        self.text += data
