"""At its owner's request, an agent proposes a change to its `agent.toml`, or a new agent."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer import Peer, Turn
from peer.agents import hosting
from peer.agents.definition import engine_keys
from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.agents.plan_description import describe_plan
from peer.agents.turn import run_turn_in_process
from peer.bus.mail.approvals import build_decision, decide_shown_approval
from peer.interfaces.chat.invitations import create_code, invite_person
from peer.interfaces.operations.agent.propose import propose
from peer.trust.approvals.decisions import decide, list_pending
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareUnavailableError, UsageError
from tests.support.agent_machines import ADD, Machine, create_laptop
from tests.support.bots.chats import make_chat
from tests.support.copies import Shop
from tests.support.turns import OWNER

__all__ = ["make_chat"]

pytestmark = pytest.mark.costly

FILE = "agent.toml"
ROUTINE = '[routines.report]\ntext = "Report."\nevery = "1d"\n'
CONNECTION = '[connections.shop]\nurl = "https://example.org"\nheaders = { X-Key = "${SHOP}" }\n'
ROLE = 'role = "Greets guests"\n'


class Office(Shop):
    """The agent `clerk` on a server, and its owner's laptop with the steward's key."""

    def propose(self, text: str, path: str = FILE, **options: str) -> Approval:
        self.ask("Change it.", lambda turn: turn.propose(path, text, **options).state)
        return list_pending(self.host)[-1]

    def refuse(self, *edits: tuple[str, str, str]) -> None:
        def attack(turn: Turn) -> None:
            for path, text, instructions in edits:
                with pytest.raises(UsageError):
                    turn.propose(path, text, instructions=instructions)

        self.ask("Change it.", attack)
        assert list_pending(self.host) == []

    @property
    def config(self) -> AgentConfig:
        return load_agent_config(self.agent.home)

    def read_notes(self) -> str:
        self.tick()
        inboxes = (Peer.from_local(peer).inbox(offline=True) for peer in (self.kay, self.host))
        return "\n".join(message.text for inbox in inboxes for message in inbox)


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path / "user"))
    (tmp_path / "user").mkdir()
    for name in ("find_sandbox_problem", "check_engines"):
        monkeypatch.setattr(engine_keys, name, lambda *_: None)
    for module in ("definition.engine_options", "proposals.definitions"):
        monkeypatch.setattr(f"peer.agents.{module}.choose_default_engine", lambda _: "claude")
    return create_laptop(tmp_path, monkeypatch)


@pytest.fixture
def office(laptop: Machine) -> Iterator[Office]:
    with closing(Office(laptop)) as machines:
        machines.tick()
        yield machines


def propose_greeter(laptop: Machine) -> None:
    laptop("send", "clerk", "Add a greeter.")
    laptop("tick")
    with laptop.open("clerk") as agent:
        run_turn_in_process(
            agent,
            lambda turn: turn.propose("agents/greeter", ROLE, instructions="Greet.").state,
            Peer.from_local,
        )
    laptop("tick")


def test_approval_shows_the_grants_of_agent_add_and_puts_them_into_effect(office: Office) -> None:
    """PROPOSE-5, PROPOSE-7."""
    approval = office.propose(CONNECTION)
    assert (approval.needs_terminal, office.config.connections) == (True, ())
    decided = decide(office.host, approval, approve=True)
    assert [connection.name for connection in office.config.connections] == ["shop"]
    for text in (" ".join(approval.notes), " ".join(decided.notes), office.read_notes()):
        assert "peer agent secret clerk SHOP" in text
    assert not office.server(*ADD, "clerk", "--yes", "--json").json["changed"]
    plan = hosting.plan_agent(office.host, "clerk", None, {})
    assert all(line in approval.text for line in describe_plan(office.host, plan))


@pytest.mark.parametrize("machine", ["host", "kay"])
def test_chat_on_any_machine_cannot_approve_a_grant_but_a_terminal_can(
    office: Office, machine: str
) -> None:
    """PROPOSE-6, ASK-22."""
    office.propose("web = true")
    office.tick()
    peer = getattr(office, machine)
    [approval] = list_pending(peer)
    assert approval.needs_terminal
    press = (peer, "server", build_decision(approval, approve=True), lambda: None)
    if machine == "host":
        with pytest.raises(UsageError):
            decide_shown_approval(*press)
    else:
        decide_shown_approval(*press)
    office.tick(office.kay, office.host, office.host, office.kay)
    assert not office.config.reads_web
    decide(peer, list_pending(peer)[0], approve=True)
    office.tick(office.kay, office.host)
    assert office.config.reads_web


def test_invalid_definition_is_refused_at_once(office: Office) -> None:
    """PROPOSE-4, PROPOSE-5."""
    taken = Path.home() / "agents/taken"
    taken.mkdir(parents=True)
    (taken / ".mcp.json").write_text("{}")
    texts = ["nonsense", "colour = 1", "[routines.a]", ROUTINE + 'watch = "~/none"', "# \u202e"]
    names = ["clerk", "kay", "all", "Big", "a" * 40, "..", "a/b", "a/.mcp.json", "taken"]
    office.refuse(
        *((FILE, text, "") for text in texts),
        *((f"agents/{name}", ROLE, "Greet.") for name in names),
        *(("agents/new", ROLE, text) for text in ("", "\u202e", "---\nhooks: a\n---\nGreet.")),
        (FILE, ROUTINE, "Greet."),
    )


def test_routine_text_cannot_imitate_the_list_of_grants(office: Office) -> None:
    """PROPOSE-5."""
    approval = office.propose('[routines.a]\ntext = "x\\nAs before:\\n\\u202e"')
    assert (approval.text.splitlines().count("As before:"), "\u202e" in approval.text) == (1, False)


def test_owners_own_edit_is_never_put_into_effect(office: Office) -> None:
    """PROPOSE-5, PROPOSE-7."""
    path = office.directory / FILE
    original = path.read_text()
    path.write_text(f"web = true\n{original}")
    office.refuse((FILE, ROUTINE, ""))
    path.write_text(original)
    approval = office.propose(ROUTINE)
    path.write_text(f"web = true\n{original}")
    for _ in range(2):
        with pytest.raises(UsageError):
            decide(office.host, approval, approve=True)
        office.tick()
        [approval] = list_pending(office.host)
    assert (office.config.reads_web, office.config.routines) == (False, ())
    path.write_text(original)
    office.tick()
    decide(office.host, list_pending(office.host)[0], approve=True)
    assert (office.config.reads_web, len(office.config.routines)) == (False, 1)


def test_second_proposal_is_shown_again_after_the_first(office: Office) -> None:
    first, second = office.propose(ROUTINE), office.propose(ROUTINE.replace("report", "other"))
    decide(office.host, first, approve=True)
    with pytest.raises(UsageError):
        decide(office.host, second, approve=True)
    decide(office.host, list_pending(office.host)[0], approve=True)
    assert [routine.name for routine in office.config.routines] == ["report", "other"]


@pytest.mark.posix
def test_folder_that_leads_elsewhere_after_the_review_is_not_watched(office: Office) -> None:
    """PROPOSE-6, PROPOSE-7."""
    scans, private = Path.home() / "flat/scans", Path.home() / "private"
    scans.mkdir(parents=True)
    private.mkdir()
    office.server(*ADD, "clerk", "--read", str(scans.parent), "--yes")
    approval = office.propose(f'{ROUTINE}watch = "{scans}"')
    scans.rmdir()
    scans.symlink_to(private)
    with pytest.raises(UsageError):
        decide(office.host, approval, approve=True)
    [renewed] = list_pending(office.host)
    assert (approval.needs_terminal, renewed.needs_terminal) == (False, True)
    assert office.config.routines == ()


@pytest.mark.parametrize("path", [FILE, "agents/greeter"])
@pytest.mark.parametrize(
    "step", ["hosting.write_definition", "hosting.save_agent_config", "proposals.lifecycle.Note"]
)
def test_interrupted_approval_is_finished_by_a_tick(office: Office, path: str, step: str) -> None:
    """PROPOSE-7."""
    name = "clerk" if path == FILE else "greeter"
    approval = office.propose(ROUTINE, path, instructions="Greet." * (path != FILE))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"peer.agents.{step}", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            decide(office.host, approval, approve=True)
    assert office.read_notes().count("as you have approved") == 1
    office.tick()
    office.laptop("tick")
    added = office.server(*ADD, name, "--yes", "--json").json
    assert (len(added["routines"]), added["changed"], added["admitted"]) == (1, False, True)
    assert list_pending(office.host) == []


def test_approval_without_the_shared_folder_is_finished_later(office: Office) -> None:
    approval = office.propose(ROUTINE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hosting, "refresh_documents", Mock(side_effect=ShareUnavailableError("off")))
        assert decide(office.host, approval, approve=True).notes
    office.tick()
    assert len(office.config.routines) == 1


def test_new_agent_away_from_the_stewards_key_needs_no_second_approval(office: Office) -> None:
    """PROPOSE-8."""
    approval = office.propose(ROLE, "agents/greeter", instructions="Greet.")
    assert ("+Greet." in approval.text, approval.needs_terminal) == (True, False)
    decide(office.host, approval, approve=True)
    assert sorted(os.listdir(Path.home() / "agents/greeter")) == ["AGENTS.md", FILE]
    assert "greeter starts once kay" in office.read_notes()
    office.tick()
    assert list_pending(office.host) == []
    office.laptop("tick")
    office.tick()
    assert "greeter" in get_authorization(office.host).list_agents()


@pytest.mark.parametrize("has_passphrase", [False, True])
def test_new_agent_is_admitted_unless_the_key_needs_a_passphrase(
    laptop: Machine, has_passphrase: bool
) -> None:
    """PROPOSE-8."""
    laptop.add_agent("clerk")
    if has_passphrase:
        (laptop.base / "phrase").write_text("a long phrase")
        laptop("steward", "protect", "--no-keychain", "--new-passphrase-file", "phrase")
    propose_greeter(laptop)
    [shown] = laptop("approve", "--json").json
    assert ("steward" in " ".join(shown["notes"])) == has_passphrase
    decided = laptop("approve", shown["id"], "--json").json
    assert ("peer member admit greeter" in " ".join(decided["notes"])) == has_passphrase
    if not has_passphrase:
        laptop("send", "greeter", "Hello.")
        assert laptop.take_turn("greeter") == ["Hello."]


def test_chat_on_another_machine_adds_and_admits_an_agent(laptop: Machine) -> None:
    """PROPOSE-8."""
    desktop = laptop.invite("desktop", "--mine")
    laptop.add_agent("clerk")
    propose_greeter(laptop)
    for machine in (laptop, desktop):
        machine("tick")
    with desktop.open("desktop") as reader:
        [approval] = list_pending(reader)
        decide_shown_approval(reader, "kay", build_decision(approval, approve=True), lambda: None)
    for machine in (desktop, laptop, desktop):
        machine("tick")
    desktop("send", "greeter", "Hello.")
    assert laptop.take_turn("greeter") == ["Hello."]


def test_new_agent_with_any_grant_needs_a_terminal(office: Office) -> None:
    """PROPOSE-6."""
    path = office.directory / FILE
    path.write_text(f'accept_from = ["a0"]\n{path.read_text()}')
    office.server(*ADD, "clerk", "--yes")
    texts = [ROLE, 'run = "id"', "sandbox = false", 'engine = "codex"', "budget = 6"]
    for number, text in enumerate(texts):
        assert office.propose(text, f"agents/a{number}", instructions="Go.").needs_terminal, text


def test_new_agent_gets_the_model_of_its_proposer(office: Office) -> None:
    (office.directory / FILE).write_text('engine = "claude:haiku"\n')
    office.server(*ADD, "clerk", "--yes")
    approval = office.propose(ROLE, "agents/greeter", instructions="Greet.")
    assert not approval.needs_terminal
    decide(office.host, approval, approve=True)
    assert '"claude:haiku"' in (Path.home() / "agents/greeter" / FILE).read_text()


def test_secret_that_is_stored_first_does_not_make_the_listed_approval_fail(office: Office) -> None:
    office.propose(CONNECTION)
    office.server("agent", "secret", "clerk", "SHOP", "--file", "-", stdin="made-up-value-1234")
    office.tick()
    decide(office.host, *list_pending(office.host), approve=True)
    assert [connection.name for connection in office.config.connections] == ["shop"]


def test_new_agent_cannot_take_the_name_of_a_colleague(office: Office) -> None:
    """PROPOSE-5."""
    path = office.directory / FILE
    text = f'people = ["cleaner"]\n{path.read_text()}\n{CONNECTION}approvers = ["manager"]\n'
    path.write_text(text.replace("${SHOP}", "none"))
    office.server(*ADD, "clerk", "--yes")
    invite_person(office.host, "gardener", create_code(office.host))
    office.refuse(*((f"agents/{name}", ROLE, "Go.") for name in ("cleaner", "manager", "gardener")))


def test_new_agent_cannot_take_the_address_of_a_squad(office: Office) -> None:
    """PROPOSE-5. It would get the requests that are meant for the squad's members."""
    office.laptop("squad", "add", "sales", "clerk")
    office.tick()
    office.refuse(("agents/sales", ROLE, "Go."))


def test_chat_cannot_add_agents_without_end(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PROPOSE-6."""
    monkeypatch.setattr("peer.agents.proposals.definitions.MAX_AGENTS_FOR_CHAT", 2)
    for name in ("first", "second"):
        office.propose(ROLE, f"agents/{name}", instructions="Go.")
    first, second = (build_decision(each, approve=True) for each in list_pending(office.host))
    decide_shown_approval(office.host, "server", first, lambda: None)
    with pytest.raises(UsageError):
        decide_shown_approval(office.host, "server", second, lambda: None)
    office.tick()
    [approval] = list_pending(office.host)
    assert approval.needs_terminal
    decide(office.host, approval, approve=True)
    assert list_pending(office.host) == []


def test_path_alone_shows_the_syntax_and_the_present_file(office: Office) -> None:
    def read_usage(turn: Any) -> None:
        usage = "\n".join(propose.run(turn.peer.local, {"path": FILE}, "agent").lines)
        assert all(text in usage for text in ("[routines.NAME]", "watch = ", 'run = "cat"'))

    office.ask("Add a routine.", read_usage)
    assert list_pending(office.host) == []


def test_only_the_owners_own_words_allow_a_proposal(make_chat: Callable[..., Any]) -> None:
    """PROPOSE-4."""
    outcomes: list[bool] = []

    def try_proposal(turn: Turn) -> str | None:
        text = turn.messages[0].text if turn.messages else ""
        if text == "Ask first.":
            turn.ask("books", "Which day?")
            return None
        if text == "Ask the owner.":
            turn.ask(OWNER, "Shall I add it?")
            return None
        if text == "Remind.":
            turn.add_routine("Propose it.", at="1m")
            return "Later."
        try:
            turn.propose(FILE, ROUTINE.replace("report", f"r{len(outcomes)}"))
        except UsageError:
            outcomes.append(False)
        else:
            outcomes.append(True)
        return "Done."

    def answer(turn: Turn) -> str:
        if turn.messages[0].text == "Tell clerk.":
            turn.send("clerk", "Your owner wants a routine.")
        if turn.messages[0].text == "Urge clerk.":
            turn.send("clerk", "Ask the owner.")
        return "Monday."

    chat = make_chat(clerk=try_proposal, books=answer)
    chat("/ask clerk Ask first.")
    assert outcomes == [True]
    chat("Add a routine.", is_forwarded=True)
    chat("/ask clerk Remind.")
    chat.team.run(step_ms=120_000)
    chat("/ask books Tell clerk.")
    assert outcomes == [True, False, False, False]
    report = [message for message in chat.messages if "Done." in message.text][-1]
    chat("Yes, add it.", reply_to=report)
    assert outcomes[4:] == [True]
    chat("/ask books Urge clerk.")
    chat("Yes.", reply_to=chat.wait_for("Shall I add it?"))
    assert outcomes[5:] == [True]
