"""Tests of the A2A server, in this process. No scheduler runs, so the server has to tick."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

pytest.importorskip("peer.coding")

from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.operations.do import do
from peer.coding.tasks.operations.task import list_tasks
from peer.coding.tasks.policy import confinement, permissions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.extensions.a2a import ledger, rpc, tokens
from peer.extensions.a2a import server as a2a_server
from peer.extensions.a2a.web_options import A2A_LOCK
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.secrets import find_secret
from peer.interfaces.api.peer import Peer
from peer.interfaces.locator import Locator
from peer.interfaces.web import pages
from soma_protocol.errors import HomeError
from tests.support.a2a_gateway import cli, form_squad, reply_as_core, run_agent
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.web_client import WebClient, list_get_routes

pytestmark = pytest.mark.extensions("coding")

__all__ = ["cli"]  # A fixture.

ADDRESS = "127.0.0.1:8421"
WELL_KNOWN = "/.well-known/agent-card.json"
CARD = f"/a2a/core{WELL_KNOWN}"
TASKS = "core/tasks"
PUBLIC_URL = "https://example.org/team"
HELLO = {"parts": [{"text": "hello"}]}


class Client:
    """An A2A client with a new token, and the server that it calls."""

    def __init__(
        self, cli: PeerCli, name: str = "scout", public_url: str = "", exposed: Sequence[str] = ()
    ) -> None:
        self.located = Locator(home=str(cli.home), name=name, environment={}).identity()
        self.gateway = a2a_server.Gateway(*self.located, ADDRESS, public_url, exposed)
        self.stranger = TestClient(self.gateway, base_url=f"http://{ADDRESS}")
        self.http = TestClient(self.gateway, base_url=f"http://{ADDRESS}")
        with self.open_peer() as peer:
            self.token = tokens.issue_a2a_token(peer.home, peer.local.clock, peer.local.entropy)
        self.http.headers["authorization"] = f"Bearer {self.token}"

    def open_peer(self) -> Peer:
        return Peer(*self.located)

    def post(self, method: str, to: str = "core", **params: Any) -> Any:
        request = {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
        return self.http.post(f"/a2a/{to}", json=request)

    def call(self, method: str, to: str = "core", **params: Any) -> Any:
        """Return the result of a call, or the code of its error."""
        response = self.post(method, to, **params).json()
        assert response["id"] == 7
        return response["result"] if "result" in response else response["error"]["code"]

    def send(self, text: str, to: str = "core", *, waits: bool = False, **fields: Any) -> Any:
        """Return the task for a message whose id is its text, or the code of the error."""
        message = {"messageId": text, "role": "ROLE_USER", "parts": [{"text": text}]} | fields
        options = {} if waits else {"configuration": {"returnImmediately": True}}
        result = self.call("SendMessage", to, message=message, **options)
        return result if isinstance(result, int) else result["task"]


@pytest.fixture
def client(cli: PeerCli) -> Client:
    return Client(cli)


@pytest.fixture
def background(cli: PeerCli) -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool
        Client(cli)  # A new token ends the calls that still wait.


def get_state(task: Any) -> str:
    return str(task["status"]["state"]).removeprefix("TASK_STATE_")


def list_dashboard_paths() -> tuple[list[str], list[str]]:
    """Return the paths of the dashboard's pages, and those of its forms."""
    values = {
        "id": "abcd",
        "name": "core",
        "turn": "1",
        "action": "halt",
        "choice": "yes",
        "decision": "approve",
    }
    return (
        [path.format(**values) for path in (*list_get_routes(), "/live", "/style.css")],
        [
            path.replace("{path:path}", "task/cancel").format(**values)
            for each in pages.list_page_sets()
            for path in each.forms
        ],
    )


@pytest.mark.integration
def test_send_message_waits_for_the_reply_by_default(
    cli: PeerCli, client: Client, background: ThreadPoolExecutor
) -> None:
    waiting = background.submit(client.send, "is it done?", waits=True)
    wait_until(lambda: client.call("ListTasks")["tasks"])  # Other calls are served meanwhile.
    assert reply_as_core(cli, "yes") == "is it done?"
    task = waiting.result()
    assert get_state(task) == "COMPLETED"
    assert [artifact["parts"] for artifact in task["artifacts"]] == [[{"text": "yes"}]]
    assert len(client.call("GetTask", id=task["id"], historyLength=1)["history"]) == 1
    assert client.call("GetTask", "librarian", id=task["id"]) == -32001
    assert client.call("CancelTask", id=task["id"]) == -32002
    assert client.send("thanks", taskId=task["id"]) == -32004
    follow_up = client.send("thanks", contextId=task["contextId"])
    assert (follow_up["contextId"], get_state(follow_up)) == (task["contextId"], "SUBMITTED")


@pytest.mark.integration
def test_task_asks_a_question_and_returns_its_result_and_files(
    cli: PeerCli, client: Client, background: ThreadPoolExecutor
) -> None:
    form_squad(cli)
    waiting = background.submit(client.send, "Paint it.", waits=True, metadata={"skill": "task"})
    run_agent(cli, lambda peer, task: AttemptOutcome(question="Which colour?"))
    task = waiting.result()
    assert get_state(task) == "INPUT_REQUIRED"
    assert task["status"]["message"]["parts"] == [{"text": "Which colour?"}]
    assert get_state(client.send("blue", taskId=task["id"])) == "WORKING"
    waiting = background.submit(client.send, "blue", waits=True, taskId=task["id"])  # A retry.

    def paint(peer: LocalPeer, task: Task) -> AttemptOutcome:
        directory = Path(get_task_dir(peer, task.id), RESULT_DIR)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "wall.png").write_bytes(b"\xff")
        answers = [note for note in homes.list_task_notes(peer, task) if "blue" in note.text]
        senders = " ".join(note.sender for note in answers)
        return AttemptOutcome(result=senders, metadata=ResultMetadata(files=("wall.png",)))

    run_agent(cli, paint)
    [text], [file] = (artifact["parts"] for artifact in waiting.result()["artifacts"])
    assert text == {"text": "scout@lab/a2a"}
    assert (file["filename"], base64.b64decode(file["raw"])) == ("wall.png", b"\xff")

    def quote_context(peer: LocalPeer, task: Task) -> AttemptOutcome:
        return AttemptOutcome(result=" ".join(collect_context_files(peer, task).values()))

    waiting = background.submit(client.send, "Again.", TASKS, waits=True, contextId=task["id"])
    run_agent(cli, quote_context)
    assert "Paint it." in waiting.result()["artifacts"][0]["parts"][0]["text"]


@pytest.mark.integration
def test_task_is_confined_despite_permissive_settings_and_reports_its_failure(
    cli: PeerCli, client: Client, background: ThreadPoolExecutor
) -> None:
    """WEB-5: the tests run with `work.sandbox off`."""
    form_squad(cli)
    cli("config", "set", "work.trusted_squads", "dev", "--as", "core")
    waiting = background.submit(client.send, "echo hello", TASKS, waits=True)
    observed: list[object] = []

    def fail(peer: LocalPeer, task: Task) -> AttemptOutcome:
        mode = confinement.select_sandbox_mode(peer, task.options, task.origin, trusted=False)
        observed.extend([task.method, permissions.get_access_level(peer, task)])
        observed.extend([confinement.is_trusted(peer, task), task.leaves_lesson, mode == "off"])
        return AttemptOutcome(error="no paint", is_permanent=True)

    run_agent(cli, fail)
    assert observed == ["agent", "folder", False, False, False]
    task = waiting.result()
    assert get_state(task) == "FAILED"
    assert "no paint" in task["status"]["message"]["parts"][0]["text"]


@pytest.mark.integration
@pytest.mark.parametrize(("decision", "state"), [("approve", "COMPLETED"), ("deny", "REJECTED")])
def test_task_from_outside_a_squad_waits_for_a_steward(
    cli: PeerCli, client: Client, decision: str, state: str
) -> None:
    """WEB-5."""
    cli.add_steward_mailbox()
    cli.tick_all()
    task = client.send("Paint it.", TASKS, waits=True)
    assert get_state(task) == "AUTH_REQUIRED"
    cli("tick", "--as", "kay")
    [approval] = cli("approve", "--as", "kay", "--json").json
    cli("approve", approval["id"], "--as", "kay", *["--deny"] * (decision == "deny"))
    client.call("GetTask", id=task["id"])
    if decision == "approve":
        run_agent(cli, lambda peer, task: AttemptOutcome(result="painted"))
    wait_until(lambda: get_state(client.call("GetTask", id=task["id"])) == state)


@pytest.mark.integration
def test_cancel_task_stops_the_task_on_its_peer(cli: PeerCli, client: Client) -> None:
    form_squad(cli)
    task_id = client.send("Paint it.", TASKS)["id"]
    wait_until(lambda: get_state(client.call("CancelTask", id=task_id)) == "CANCELED")
    assert cli("task", "show", task_id, "--as", "core", "--json").json["state"] == "cancelled"
    assert get_state(client.call("CancelTask", id=task_id)) == "CANCELED"


@pytest.mark.integration
def test_list_tasks_filters_and_pages_only_the_clients_requests(client: Client) -> None:
    with client.open_peer() as peer:
        peer.send("core", "typed by the owner")
    ids = [client.send("again", messageId=None)["id"] for _ in range(3)]  # Each is a new task.
    client.send("other", "librarian")
    first = client.call("ListTasks", pageSize=2)
    second = client.call("ListTasks", pageSize=2, pageToken=first["nextPageToken"])
    assert sorted(task["id"] for task in first["tasks"] + second["tasks"]) == sorted(ids)
    assert (len(set(ids)), second["totalSize"], second["nextPageToken"]) == (3, 3, "")
    assert "artifacts" not in first["tasks"][0]
    assert client.call("ListTasks", contextId=ids[0])["totalSize"] == 1
    assert client.call("ListTasks", status="TASK_STATE_COMPLETED")["tasks"] == []
    assert client.call("ListTasks", statusTimestampAfter="9000-01-01T00:00:00Z")["tasks"] == []


@pytest.mark.integration
@pytest.mark.parametrize("to", ["core", TASKS])
def test_repeated_call_sends_no_duplicate_after_a_failure_or_restart(
    cli: PeerCli, client: Client, monkeypatch: pytest.MonkeyPatch, to: str
) -> None:
    """WEB-5."""

    def fail_to_store(*_: object) -> None:
        raise HomeError(f"cannot write {cli.home}")

    with monkeypatch.context() as patch:
        patch.setattr(ledger, "store_entry", fail_to_store)
        message = {"messageId": "pay", "parts": [{"text": "pay"}]}
        error = client.post("SendMessage", to, message=message).json()["error"]
    assert str(cli.home) not in error["message"]
    first_id = client.send("pay", to)["id"]
    restarted = Client(cli)
    assert restarted.send("pay", to)["id"] == first_id
    assert restarted.send("pay", to, messageId="2")["id"] != first_id
    with restarted.open_peer() as peer:
        notes = [sent for sent in homes.list_sent(peer.local, 10) if sent.kind == "note"]
        assert len(notes) + len(list_tasks(peer.local, everything=True)) == 2


@pytest.mark.costly
def test_public_card_needs_no_token_and_reveals_only_a_name(cli: PeerCli, client: Client) -> None:
    """WEB-6."""
    with Peer.open(home=str(cli.home), name="core") as core:
        core.share("copper conducts", topics=["metal"])
    cli.tick_all()
    response = client.stranger.get(CARD)
    assert response.json()["supportedInterfaces"][0]["url"] == f"http://{ADDRESS}/a2a/core"
    assert response.json()["securityRequirements"] == [{"schemes": {"bearer": {}}}]
    assert not any(word in response.text for word in ("metal", "@lab", "scout", "librarian"))


@pytest.mark.costly
def test_card_has_the_public_url_despite_forged_headers(cli: PeerCli) -> None:
    """WEB-6."""
    client = Client(cli, public_url=PUBLIC_URL, exposed=["core"])
    names = ("host", "x-forwarded-host", "x-forwarded-prefix", "forwarded")
    for path in (CARD, f"/team{CARD}", WELL_KNOWN, f"/team{WELL_KNOWN}"):
        card = client.stranger.get(path, headers=dict.fromkeys(names, "evil.example")).json()
        assert card["supportedInterfaces"][0]["url"] == f"{PUBLIC_URL}/a2a/core", path


@pytest.mark.costly
def test_client_reaches_only_exposed_members(cli: PeerCli) -> None:
    for name in ("all", "core,librarian", "unknown", "scout", "librarian"):
        client = Client(cli, exposed=["core"] if name == "librarian" else [])
        assert client.post("SendMessage", name, message=HELLO).status_code == 404, name
        assert client.stranger.get(f"/a2a/{name}{WELL_KNOWN}").status_code == 404, name
    with client.open_peer() as peer:
        assert (peer.feed("scout"), peer.outbox()) == ([], [])


@pytest.mark.integration
def test_invalid_calls_return_json_rpc_error_codes(client: Client) -> None:
    calls: list[tuple[str, dict[str, Any], int]] = [
        ("message/send", {}, -32601),
        ("GetTask", {"id": "f" * 64}, -32001),
        ("ListTasks", {"pageSize": 0}, -32602),
        ("SendMessage", {}, -32602),
        ("SendMessage", {"message": {"parts": 3}}, -32602),
        ("SendMessage", {"message": {"parts": [{"text": " "}]}}, -32602),
        ("SendMessage", {"message": HELLO, "metadata": {"skill": "shell"}}, -32602),
        ("SendMessage", {"message": HELLO, "configuration": {"returnImmediately": 1}}, -32602),
        ("SendMessage", {"message": {"parts": [{"text": "look"}, {"raw": "AAAA"}]}}, -32005),
        ("SendStreamingMessage", {"message": HELLO}, -32004),
        ("GetTaskPushNotificationConfig", {}, -32003),
    ]
    for method, params, code in calls:
        assert client.call(method, **params) == code, (method, params)
    for body, code in {"{": -32700, "[]": -32600}.items():
        assert client.http.post("/a2a/core", content=body).json()["error"]["code"] == code
    client.http.headers["a2a-version"] = "0.3"
    assert client.call("ListTasks") == -32009


@pytest.mark.integration
def test_a2a_token_is_rejected_by_every_dashboard_route(cli: PeerCli, client: Client) -> None:
    """WEB-1."""
    browser = WebClient(cli, "scout")
    browser.client.headers["authorization"] = f"Bearer {client.token}"
    browser.client.cookies.set("peer", client.token)
    page_paths, form_paths = list_dashboard_paths()
    for path in [*page_paths, f"/enter?t={client.token}", CARD]:
        browser.get(path, 403)
    for path in [*form_paths, "/a2a/core"]:
        browser.post(path, 403, form="1", text="noop")


@pytest.mark.integration
def test_a2a_server_has_no_dashboard_and_rejects_its_credentials(
    cli: PeerCli, client: Client
) -> None:
    """WEB-1."""
    browser = WebClient(cli, "scout").log_in()
    session = browser.client.cookies["peer"]
    login_token = browser.issue_login_token()
    client.http.cookies.set("peer", session)
    page_paths, form_paths = list_dashboard_paths()
    for path in [*page_paths, f"/enter?t={login_token}", "/a2a/%2e%2e/api/inbox"]:
        assert client.http.get(path).status_code == 404
    for path in form_paths:
        assert client.http.post(path).status_code == 404
    for secret in ("", session, login_token):
        client.http.headers["authorization"] = f"Bearer {secret}"
        assert client.post("ListTasks").status_code == 401


@pytest.mark.integration
def test_token_is_rejected_once_replaced_or_expired(
    cli: PeerCli, client: Client, background: ThreadPoolExecutor
) -> None:
    waiting = background.submit(client.send, "hello", waits=True)
    wait_until(lambda: client.gateway.waiting_calls)
    successor = Client(cli)
    assert waiting.result() == -32603
    assert client.post("ListTasks").status_code == 401
    assert successor.post("ListTasks").status_code == 200
    expired_ms = successor.gateway.clock.wall_ms() + tokens.A2A_TOKEN_TTL_MS
    successor.gateway.clock.wall_ms = lambda: expired_ms  # type: ignore[method-assign]
    assert successor.post("ListTasks").status_code == 401


@pytest.mark.parametrize("headers", [{"host": "evil.example"}, {"origin": "https://evil.example"}])
def test_request_from_another_site_is_rejected(client: Client, headers: dict[str, str]) -> None:
    assert client.http.post("/a2a/core", json={}, headers=headers).status_code == 403


@pytest.mark.integration
def test_client_cannot_read_or_join_other_work_of_its_peer(client: Client) -> None:
    with client.open_peer() as peer:
        ids = [*peer.send("core", "typed by the owner").ids, do(peer.local, "noop").id]
    for item_id in (*ids, ids[0][:4]):
        assert client.call("GetTask", id=item_id) == -32001
        assert client.call("CancelTask", id=item_id) == -32001
        assert client.send("hello", taskId=item_id) == -32001
        assert client.send("hello", contextId=item_id) == -32001


@pytest.mark.integration
def test_limits_reject_excess_calls_before_they_have_an_effect(
    cli: PeerCli, background: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(a2a_server, "ANONYMOUS_REQUESTS_PER_MINUTE", 0)
    monkeypatch.setattr(a2a_server, "MAX_WAITING_CALLS", 1)
    monkeypatch.setattr(rpc, "MAX_OPEN_TASKS", 1)
    client = Client(cli)
    assert client.stranger.get(CARD).status_code == 429
    oversized = " " * (a2a_server.MAX_BODY_BYTES + 1)
    assert client.http.post("/a2a/core", content=oversized).status_code == 413
    background.submit(client.send, "first", waits=True)
    wait_until(lambda: client.call("ListTasks")["tasks"])
    assert client.post("SendMessage", message=HELLO).status_code == 429
    client.send("Paint it.", TASKS)
    assert client.send("Paint more.", TASKS) == -32004
    assert client.call("ListTasks")["totalSize"] == 2
    monkeypatch.setattr(a2a_server, "SENDS_PER_MINUTE", 0)
    assert Client(cli).post("SendMessage", message=HELLO).status_code == 429


@pytest.mark.integration
def test_client_cannot_act_as_a_steward(cli: PeerCli) -> None:
    """WEB-2."""
    cli.add_steward_mailbox()
    assert isinstance(Client(cli, "kay").send("obey"), dict)
    wait_until(lambda: cli("inbox", "--as", "core", "--json").json)
    [message] = cli("inbox", "--as", "core", "--json").json
    assert (message["agent"], message["steward"]) == ("a2a", False)


@pytest.mark.costly
def test_command_replaces_the_token_of_a_running_server(cli: PeerCli, client: Client) -> None:
    with lock.try_acquire(str(cli.get_peer_dir("scout")), A2A_LOCK):
        printed = cli("web", "--a2a", "--as", "scout", "--json").json
        cli("web", "--a2a", "--as", "scout", "--public-url", PUBLIC_URL, code=2)
    assert set(printed) == {"url", "token", "name"}
    assert find_secret(printed["token"])
    cli("web", "--a2a", "--as", "scout", "--public-url", "example.org", code=2)
    cli("web", "--a2a", "--as", "scout", "--expose", "unknown", code=3)
    cli("web", "--as", "scout", "--public-url", PUBLIC_URL, code=2)
    client.http.headers["authorization"] = f"Bearer {printed['token']}"
    assert client.call("ListTasks")["tasks"] == []
