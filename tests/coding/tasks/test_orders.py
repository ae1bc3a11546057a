"""Any machine of the user orders and reads a task, wherever it is held."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from peer.agents.requests.board import find_request
from peer.agents.requests.kinds import Order
from peer.agents.requests.orders import give_order, update_order
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.operations import task as operations
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.home.caller import TASK_VARIABLE, Caller
from peer.home.storage.database import Database
from peer.interfaces.operations.message.reply import reply
from peer.interfaces.operations.request import cancel_request
from soma_protocol.errors import HumanNeededError, TimedOutError
from soma_protocol.messages import Control, ControlAction, ControlResult
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.peer_cli import make_network
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.network import make_squad_network
from tests.support.tasks.submit import add_task

QUESTION = AttemptOutcome(question="Which colour?")
FAILURE = AttemptOutcome(error="no paint", is_permanent=True)
RESULT = AttemptOutcome(result="Painted.")


@pytest.fixture
@reuse_network
def network() -> Network:
    """Return the user's machines kay, scout and librarian, and the teammate core."""
    network = make_squad_network("core", "librarian")
    network.roles = {
        "kay": ("owner", "squad/kay", "squad/dev"),
        "scout": ("squad/kay", "coordinator/kay"),
        "librarian": ("squad/kay",),
        "core": ("squad/dev",),
    }
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.interfaces.orders.CONFIRMATION_TIMEOUT_MS", 250)
    monkeypatch.setattr("peer.interfaces.orders.sleep_ms", lambda _: None)


def sync(network: Network, *names: str) -> None:
    network.run_rounds(3, hours=0.001, only=names)


def start(network: Network, outcome: AttemptOutcome | None = None, **options: Any) -> str:
    """Submit a task on kay, let it have an outcome, and return its ID."""
    task = add_task(network.peers["kay"], "Paint the shed", options=TaskOptions(**options))
    sync(network)
    if outcome is None:
        return task.id
    for _ in range(3):  # A squad tries its other workers after a failure.
        for peer in network.peers.values():
            run_slot(peer, 0, lambda *_: outcome)
        network.run_rounds(3, hours=0.2)
        if get_state(network, task.id) in ("needs_input", "failed", "review"):
            break
    return task.id


def get_notes(network: Network, task_id: str, name: str = "kay") -> list[str]:
    peer = network.peers[name]
    return [note.text for note in homes.list_task_notes(peer, homes.get_task(peer, task_id))]


def get_result(network: Network, order: Order) -> ControlResult:
    result = update_order(network.peers["librarian"], order).result
    assert result
    return result


def get_state(network: Network, task_id: str, name: str = "kay") -> str:
    return homes.get_task(network.peers[name], task_id).state


def test_order_is_pending_on_the_board_until_the_holder_confirms_it(network: Network) -> None:
    """ORDER-1."""
    task_id, desk = start(network), network.peers["librarian"]
    for _ in range(2):  # The user is unsure, and repeats it.
        result = operations.tell_task.run(desk, {"id": task_id, "text": "Blue."})
        assert isinstance(result.error, TimedOutError)
    assert "pending" in find_request(desk, task_id).reason
    sync(network)
    assert get_notes(network, task_id) == ["Blue."]
    assert "pending" not in find_request(desk, task_id).reason


def test_unanswered_order_can_be_sent_again_after_a_day(network: Network) -> None:
    task_id, desk = start(network), network.peers["librarian"]
    first = give_order(desk, task_id, "cancel")
    assert give_order(desk, task_id, "cancel").message_id == first.message_id
    network.run_rounds(hours=25, only=["librarian"])
    second = give_order(desk, task_id, "cancel")
    assert second.message_id != first.message_id
    sync(network)
    assert get_result(network, second).is_applied


def test_reply_answers_the_question_of_a_task_or_else_steers_it(network: Network) -> None:
    task_id = start(network, QUESTION)
    for text in ("Blue.", "Two coats."):
        reply(network.peers["librarian"], task_id, text)
        sync(network)
    assert get_state(network, task_id) in ("waiting", "open")
    assert get_notes(network, task_id) == ["Blue.", "Two coats."]


def test_late_answer_does_not_hit_a_newer_question(network: Network) -> None:
    """ORDER-1."""
    task_id, desk = start(network, QUESTION), network.peers["librarian"]
    operations.answer_task(network.peers["kay"], task_id, "Red.")
    run_slot(network.peers["kay"], 0, lambda *_: AttemptOutcome(question="May I burn it?"))
    operations.answer_task(desk, task_id, "Yes, blue.")
    sync(network)
    assert (get_state(network, task_id), get_notes(network, task_id)) == ("needs_input", ["Red."])
    assert "refused" in find_request(desk, task_id).reason


def test_own_coordinator_takes_orders_while_the_submitter_sleeps(network: Network) -> None:
    """ORDER-2."""
    task_id, desk = start(network, QUESTION, on="scout"), network.peers["librarian"]
    steps: dict[ControlAction, AttemptOutcome] = {"answer": FAILURE, "retry": RESULT}
    for action, outcome in steps.items():
        order = give_order(desk, task_id, action, "Blue.")
        sync(network, "librarian", "scout")
        assert get_result(network, order).is_applied
        run_slot(network.peers["scout"], 0, lambda *_, outcome=outcome: outcome)
        sync(network, "librarian", "scout")
    rejection = give_order(desk, task_id, "reject", "Too dark.")
    sync(network, "librarian", "scout")
    assert (rejection.recipient, update_order(desk, rejection).result) == ("kay", None)
    sync(network)
    assert get_state(network, task_id) == get_state(network, task_id, "scout")


def test_holder_confirms_only_after_a_teammates_coordinator_has(network: Network) -> None:
    """ORDER-1."""
    task_id, desk = start(network, on="core"), network.peers["librarian"]
    order = give_order(desk, task_id, "cancel")
    sync(network, "kay", "librarian")
    assert update_order(desk, order).result is None
    sync(network)
    assert get_result(network, order).is_applied
    assert get_state(network, task_id, "core") == "cancelled"


@pytest.mark.parametrize(
    ("author", "head"),
    [("core", {}), ("librarian", {"from_person": "anna"}), ("librarian", {"depth": 1})],
)
@pytest.mark.parametrize("action", ["cancel", "show"])
def test_only_the_user_orders_and_reads(network: Network, author, head, action) -> None:
    """ORDER-3."""
    task_id = start(network)
    network.send(author, "kay", Control(action=action, request=task_id), thread=task_id, **head)
    sync(network)
    assert get_state(network, task_id) != "cancelled"
    thread = homes.list_thread(network.peers[author], task_id)
    assert [message.kind for message in thread] == ["control"]


def test_caller_keeps_its_own_rights_on_the_holder(network: Network, monkeypatch) -> None:
    """ORDER-3."""
    task_id, desk = start(network, RESULT, review=True), network.peers["librarian"]
    desk.caller = Caller(program="claude")
    by_session = give_order(desk, task_id, "reject", "Again.")
    desk.caller = Caller()
    sync(network)
    assert get_result(network, by_session).exit_code == 6
    monkeypatch.setenv(TASK_VARIABLE, f"{desk.address}/{'a' * 26}:1")
    with pytest.raises(HumanNeededError):
        give_order(desk, task_id, "cancel")
    monkeypatch.delenv(TASK_VARIABLE)
    by_user = give_order(desk, task_id, "reject", "Again.")
    monkeypatch.setenv("GEMINI_CLI", "1")  # A session's hook runs the holder's tick.
    sync(network)
    assert get_result(network, by_user).is_applied


def test_submitters_cancel_command_fails_until_the_coordinator_confirms(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli("squad", "add", "dev", "core", "scout")
    cli.tick_all()
    with open_local_peer(cli, "core") as core:
        task = add_task(core, "Paint the shed", options=TaskOptions(on="scout"))
    cli.tick_all()
    pending = cli("task", "cancel", task.id, "--as", "core", "--json", code=4)
    assert pending.json["pending_action"] == "cancel"
    assert "waits for scout" in pending.stderr
    cli("tick", "--as", "scout")
    assert "is cancelled" in cli("task", "cancel", task.id, "--as", "core").stdout


def test_bad_id_does_not_stop_the_cancellation_of_the_others(network: Network) -> None:
    local_id, remote_id = start(network), add_task(network.peers["librarian"], "Mow").id
    sync(network)
    result = cancel_request.run(
        network.peers["kay"], {"id": ["zzzzzzzz", local_id, "?", remote_id]}
    )
    assert [row["outcome"] for row in result.value] == [
        "refused",
        "cancelled",
        "refused",
        "pending",
    ]
    assert result.error
    assert result.error.exit_code == 3
    sync(network)
    assert get_state(network, remote_id, "librarian") == "cancelled"


class Killed(BaseException):
    """A process has died."""


@contextmanager
def kill_at_commit(monkeypatch: pytest.MonkeyPatch, rng: random.Random) -> Iterator[None]:
    """End the block just before or just after one of its first commits."""
    transaction, remaining = Database.transaction, [rng.randrange(24)]

    def step() -> None:
        remaining[0] -= 1
        if remaining[0] < 0:
            raise Killed

    @contextmanager
    def fail(database: Database, **options: bool) -> Iterator[None]:
        with transaction(database, **options):
            yield
            step()
        step()

    with monkeypatch.context() as patch, suppress(Killed):
        patch.setattr(Database, "transaction", fail)
        yield


ORDERS = {"tell": None, "cancel": None, "answer": QUESTION, "retry": FAILURE, "reject": RESULT}


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("target", [{}, {"on": "scout"}, {"squad": "dev"}], ids=str)
@pytest.mark.parametrize("action", ORDERS)
def test_order_takes_effect_once_although_machines_are_killed(
    network: Network, monkeypatch, action: ControlAction, target: dict[str, Any], seed: int
) -> None:
    """ORDER-1."""
    rng = random.Random(f"{action} {target} {seed}")
    task_id = start(network, ORDERS[action], review=True, **target)

    def run_until_killed(name: str, step: Callable[[], object]) -> None:
        with kill_at_commit(monkeypatch, rng):
            step()
        settings = network.peers[name].settings
        network.restart(name).settings = settings

    def give():
        return give_order(network.peers["librarian"], task_id, action, "Blue.")

    run_until_killed("librarian", give)
    order = give()
    for name in rng.choices(sorted(network.peers), k=16):
        run_until_killed(name, partial(network.tick, name))
        is_confirmed = update_order(network.peers["librarian"], order).result
        assert is_confirmed or "pending" in find_request(network.peers["librarian"], task_id).reason
    sync(network)
    assert get_result(network, order).is_applied
    kay = network.peers["kay"]
    events = homes.list_latest_task_events(kay, task_id)
    [command] = (event for event in events if event.kind == "command")
    assert action in command.text
