"""A kind of approval that one file adds is listed, shown, decided and withdrawn like any other."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from peer.home import extension_points
from peer.home.caller import Caller
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import decide, find_approval, list_approvals, list_pending
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from tests.support import homes
from tests.support import network as networks
from tests.support.peer_cli import make_network
from tests.support.web_client import WebClient

EXTENSION = """
from pathlib import Path

from peer.home.manifest import Manifest
from peer.service.tick.jobs import Job
from peer.trust.approvals.kinds import ApprovalKind, build_approval, require_approval

SCRIPT = Path(__file__).with_name("deploy.sh")


class Extension(Manifest):
    approval_kinds = {"deploy": ":Deployments"}
    jobs = {"sending": ":JOBS"}


class Deployments(ApprovalKind):
    def list_approvals(self):
        if SCRIPT.exists():
            yield build_approval(self.peer, "deploy", "shop", "a deploy waits", SCRIPT.read_text())


def may_deploy(peer):
    return any(require_approval(peer, each) for each in Deployments(peer).list_approvals())


JOBS = [Job("deploy", lambda tick: may_deploy(tick.peer))]
"""


def install_extension(site: Path) -> Path:
    """Write the extension, and return the path of the script that it wants to run."""
    directory = site / "peer_extensions" / "deploys"
    directory.mkdir(parents=True)
    (directory / "__init__.py").write_text(EXTENSION)
    (directory / "deploy.sh").write_text("upload shop")
    return directory / "deploy.sh"


@pytest.fixture
def deploys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    install_extension(tmp_path)
    installed = [*extension_points.list_manifests()]
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("peer_extensions.deploys")
    with monkeypatch.context() as patch:
        patch.setattr(
            extension_points, "_manifests", [*installed, module.Extension(module.__name__)]
        )
        yield module
    del sys.modules["peer_extensions.deploys"], sys.modules["peer_extensions"]


@pytest.fixture
def network() -> networks.Network:
    return networks.make_network()


def test_decision_covers_only_the_content_that_was_shown(
    network: networks.Network, deploys: ModuleType
) -> None:
    """ASK-20."""
    core = network.peers["core"]
    assert not deploys.may_deploy(core)
    [shown] = list_pending(core)
    deploys.SCRIPT.write_text("erase shop")
    with pytest.raises(NotFoundError):
        find_approval(core, shown.id)
    decide(core, shown, approve=True)  # The change came just after the lookup.
    assert not deploys.may_deploy(core)
    [changed] = list_pending(core)
    assert (changed.text, changed.id != shown.id) == ("erase shop", True)
    with pytest.raises(UsageError):
        find_approval(core, changed.id[:7])
    with pytest.raises(UsageError):
        decide(core, find_approval(core, shown.id), approve=True)
    assert decide(core, changed, approve=True).state == "approved"
    assert deploys.may_deploy(core)
    deploys.SCRIPT.write_text("upload shop")
    assert not deploys.may_deploy(core), "a decision replaces the earlier one"


def test_requester_cannot_compute_the_id_of_a_content(
    network: networks.Network, deploys: ModuleType
) -> None:
    """ASK-20: otherwise it could search for two contents with the same short ID."""
    first, again, other = (
        list_approvals(network.peers[name])[0].id for name in ("core", "core", "scout")
    )
    assert first == again != other


def test_denial_revokes_an_approval_and_ends_the_request(
    network: networks.Network, deploys: ModuleType
) -> None:
    core = network.peers["core"]
    [approval] = list_approvals(core)
    decide(core, approval, approve=True)
    decide(core, find_approval(core, approval.id), approve=False, reason="too late")
    assert not deploys.may_deploy(core)
    assert list_action_items(core, offline=True) == []
    assert [(each.state, each.reason) for each in list_approvals(core)] == [("denied", "too late")]


def test_request_disappears_with_its_subject(
    network: networks.Network, deploys: ModuleType
) -> None:
    """ASK-20."""
    core = network.peers["core"]
    assert not deploys.may_deploy(core)
    [item] = list_action_items(core, offline=True)
    assert (item.kind, item.needs_user, "upload shop" in item.text) == ("approval", True, True)
    deploys.SCRIPT.unlink()
    assert not list_action_items(core, offline=True)
    assert not list_approvals(core)
    network.tick("core")
    assert homes.list_open_approvals(core, "user") == []


def test_agent_neither_reads_nor_decides_a_request(
    network: networks.Network, deploys: ModuleType
) -> None:
    """ASK-20."""
    core = network.peers["core"]
    assert not deploys.may_deploy(core)
    [approval] = list_approvals(core)
    core.caller = Caller(program="claude")
    assert "upload" not in repr([list_approvals(core), list_action_items(core, offline=True)])
    for approve in (True, False):
        with pytest.raises(HumanNeededError):
            decide(core, approval, approve=approve)
    assert not deploys.may_deploy(core)


@pytest.mark.integration
def test_commands_list_and_decide_the_added_kind(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    script = install_extension(tmp_path / "site")
    cli.env |= {"PYTHONPATH": str(tmp_path / "site"), "PEER_NAME": "core"}
    cli("tick")
    [approval] = cli("approve", "--json").json
    for screen in (cli("approve").stdout, cli("status", "attention").stdout):
        assert "upload shop" in screen
        assert f"peer approve {approval['id']}" in screen
        assert "steward" not in screen
    cli("approve", approval["id"], env={"GEMINI_CLI": "1"}, code=6)
    assert cli("approve", approval["id"], "--json").json["state"] == "approved"
    assert cli("approve", "--json").json == []
    script.write_text("erase shop")
    cli("approve", approval["id"], code=2)
    [changed] = cli("approve", "--json").json
    assert cli("approve", changed["id"], "--deny", "--json").json["state"] == "denied"
    assert [row["state"] for row in cli("approve", "--all", "--json").json] == ["denied"]


@pytest.mark.integration
def test_dashboard_approves_only_the_content_that_it_showed(
    tmp_path: Path, deploys: ModuleType
) -> None:
    web = WebClient(make_network(tmp_path), "core").log_in()
    with web.site.open_peer() as peer:
        assert not deploys.may_deploy(peer.local)
        [approval] = list_pending(peer.local)
    page = web.get("/")
    assert "upload shop" in page
    path = f"/approvals/{approval.id}/approve"
    deploys.SCRIPT.write_text("erase shop")
    web.post(path, 404, form=web.find_form_id(page, path))
    deploys.SCRIPT.write_text("upload shop")
    assert path not in web.post(path, form=web.find_form_id(web.get("/"), path))
    with web.site.open_peer() as peer:
        assert deploys.may_deploy(peer.local)
