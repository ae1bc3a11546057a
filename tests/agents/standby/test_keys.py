"""A spare key is listed, replaced and ended, and a revocation leaves an agent its other key."""

from __future__ import annotations

import pytest

from peer.bus.delivery.card import build_card
from peer.home import keys
from peer.home.encryption.keyring import get_hold_reason
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.encrypted_fields import encrypt_heartbeat
from soma_protocol.governance.terms import Term
from soma_protocol.governance.verify_tickets import sign_term
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support.moves import list_served

pytestmark = pytest.mark.integration


def load_roster(office):
    """Return the laptop's effective roster, once it has checked that it still encrypts."""
    office.laptop("tick")
    with office.laptop.open("kay") as peer:
        assert get_hold_reason(peer) is None
        return get_authorization(peer).roster


def list_live_keys(office):
    agent = load_roster(office).get_member("books")
    return {entry.host or agent.host: entry.state for entry in agent.live_keys}


def has_key(machine):
    return any(keys.list_public_keys(str(path)) for path in machine.home.glob("peers/books.*"))


def ask_to_stand_by(machine, code=0):
    arguments = ("books", str(machine.base / "books"), "--standby", "--yes")
    return machine("agent", "move", *arguments, code=code)


def take_over(office, machine, *others):
    """Let only a standby and some other machines tick, until the first has taken over."""
    office.ask("Wake up.")
    office.pass_ticks(4, *others, machine)
    assert list_served(machine)[-1:] == ["Wake up."]


def publish_term(office, machine, number, *, signer=None, **changes):
    """Publish a term of the agent's key on a machine, as its thief can."""
    own = keys.load_key(str(next(machine.home.glob("peers/books.*"))))
    network = load_roster(office).network
    term = Term(network=network, agent="books", key=own.key, number=number, at=1, copy_at=1)
    data = sign_term(replace(term, **changes), signer or own)
    path = office.laptop.share / layout.term_path(own.key, number, data)
    path.write_bytes(data)
    return path


def test_steward_machine_lists_a_confirmed_spare_key_by_itself(office):
    """STANDBY-1, SPARE-1."""
    card = office.laptop.share / layout.spare_card_path("mini", "books")
    ask_to_stand_by(office.mini)
    card.unlink()
    office.mini("tick")
    [applicant] = office.laptop("network", "show", "--json").json["waiting"]
    assert applicant["name"] == "books"

    office.pass_ticks(2)
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}
    assert not card.exists()
    assert not office.laptop("approve", "--json").json
    version = load_roster(office).version
    ask_to_stand_by(office.mini)
    assert "its standby is mini" in office.laptop(*applicant["admit_command"].split()[1:]).stdout
    office.pass_ticks(1)
    assert load_roster(office).version == version


def test_second_standby_replaces_the_first_and_the_cluster_key(office):
    """STANDBY-1, KEY-5."""
    ask_to_stand_by(office.mini)
    card = office.laptop.share / layout.spare_card_path("mini", "books")
    replayed = card.read_bytes()
    assert "mini is now the standby" in office.laptop("member", "admit", "books").stdout
    first_key = load_roster(office).cluster_key.id
    ask_to_stand_by(office.laptop)
    office.pass_ticks(2)
    assert not has_key(office.mini)
    assert load_roster(office).cluster_key.id != first_key
    for data in (replayed, b"junk"):
        card.write_bytes(data)
        assert not office.laptop("member", "admit", "books", "--json").json["changed"]
    assert list_live_keys(office) == {"server": "active", "kay": "spare"}


def test_spare_key_waits_until_every_member_is_upgraded(office, monkeypatch):
    """STANDBY-1."""
    with monkeypatch.context() as patch:
        patch.setattr(
            "peer.bus.delivery.write_heartbeat.encrypt_heartbeat",
            lambda beat, key: encrypt_heartbeat(replace(beat, lists_tasks=None), key),
        )
        office.pass_ticks(1, office.server)
    ask_to_stand_by(office.mini)
    refusal = office.laptop.run(["member", "admit", "books"])
    assert refusal.exit_code
    assert "members: server; upgrade" in " ".join(refusal.stderr.split())
    assert list_live_keys(office) == {"server": "active"}
    assert "the standby of books cannot work yet" in office.laptop.run(["status"]).stdout
    office.pass_ticks(1)
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}


@pytest.mark.parametrize("number", [None, limits.int_abs_max])
def test_revoking_the_host_leaves_the_agent_and_its_mail_with_the_standby(office, number):
    """STANDBY-8, SPARE-3."""
    laptop, mini = office.laptop, office.mini
    office.pretend_sandbox()
    office.prepare()
    if number:
        publish_term(office, office.server, number)
    office.ask("Before.")
    assert "passes to its standby mini" in laptop("member", "revoke", "server").stdout
    office.ask("Between.")
    office.pass_ticks(3, laptop, mini)
    assert list_served(mini) == ["Before.", "Between."]
    assert list_live_keys(office) == {"mini": "active"}
    assert office.list_answers()
    stolen = laptop("member", "revoke", "server", "--stolen", "2020-01-01", "--json").json
    assert (stolen["agents"], list_live_keys(office)) == ([], {"mini": "active"})

    office.pass_ticks(1, mini, laptop)
    ask_to_stand_by(laptop)
    office.pass_ticks(1, mini, laptop)
    assert office.move(laptop, living=mini)["admitted"]
    assert list_live_keys(office) == {"kay": "active", "mini": "spare"}


@pytest.mark.parametrize("is_seen", [False, True])
def test_revoking_a_standby_that_has_signed_a_term_returns_the_agent(office, is_seen):
    """STANDBY-8, SPARE-3."""
    office.pretend_sandbox()
    office.prepare()
    if is_seen:
        publish_term(office, office.mini, limits.int_abs_max)
        office.pass_ticks(1, office.server, office.laptop)
        office.laptop("steward", "rotate", "--cluster-key")
        assert office.find_host() == "mini"
    assert office.laptop("member", "revoke", "mini", "--json").json["agents"] == []
    publish_term(office, office.mini, 7)
    office.ask("One.")
    office.pass_ticks(3, office.server, office.laptop)
    assert list_live_keys(office) == {"server": "active"}
    assert list_served(office.server) == ["One."]


@pytest.mark.parametrize("way", ["revoke", "remove", "remove after a takeover"])
def test_removing_the_agent_ends_both_keys(office, way):
    """STANDBY-8."""
    host, standby = office.server, office.mini
    office.pretend_sandbox()
    office.prepare()
    if way.endswith("takeover"):
        take_over(office, office.mini, office.laptop)
        host, standby = standby, host
    if way == "revoke":
        office.laptop("member", "revoke", "books")
    else:
        command = host("agent", "remove", "books", "--json").json["revoke_command"]
        office.pass_ticks(1, standby)
        assert has_key(standby)
        office.laptop(*command.split()[1:])
    office.pass_ticks(2, standby)
    assert not has_key(standby)
    office.laptop("member", "revoke", host.base.name)
    assert list_live_keys(office) == {}


def test_standby_asks_if_only_the_active_key_is_revoked(office):
    """STANDBY-8: the revocation of the spare key may still be on its way."""
    office.pretend_sandbox()
    office.prepare()
    office.laptop("member", "revoke", "--", load_roster(office).get_member("books").keys[-1].key)
    office.pass_ticks(2, office.mini)
    assert office.list_approvals(office.mini, "takeover")


@pytest.mark.parametrize("name", ["mini", "laptop", "server"])
def test_removal_on_the_standby_ends_only_the_standby(office, name):
    """STANDBY-8, KEY-6."""
    standby, host = getattr(office, name), office.server
    office.pretend_sandbox()
    office.prepare(office.laptop if name == "laptop" else office.mini)
    if name == "server":
        take_over(office, host := office.mini, office.laptop)
    else:
        assert "agent remove books" in standby.run(["member", "leave"]).stderr
    assert "no longer the standby" in standby("agent", "remove", "books").stdout
    assert not has_key(standby)
    assert list_live_keys(office) == {host.base.name: "active"}
    office.ask("One.")
    office.pass_ticks(1)
    assert list_served(host) == ["One."]
    office.prepare(standby)
    assert sorted(list_live_keys(office).values()) == ["active", "spare"]


def test_move_to_a_third_machine_keeps_the_standby(office):
    """STANDBY-8, SPARE-3."""
    office.pretend_sandbox()
    office.prepare()
    take_over(office, office.mini, office.laptop)
    office.pass_ticks(2)
    office.move(office.server, living=office.mini)
    office.pass_ticks(2)
    assert not office.laptop("member", "admit", "books", "--json").json["changed"]
    assert office.move(office.laptop, living=office.server)["admitted"]
    office.pass_ticks(2)
    assert list_live_keys(office) == {"kay": "active", "mini": "spare"}


def test_invalid_terms_change_nothing_and_a_deleted_one_returns(office):
    """SPARE-2, SPARE-4."""
    office.prepare()
    publish_term(office, office.mini, 1, network="0" * 64)
    publish_term(office, office.mini, 2, agent="server")
    publish_term(office, office.mini, 3, signer=Signer(bytes(32)))
    publish_term(office, office.mini, 4).write_bytes(b"junk")
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}
    path = publish_term(office, office.mini, 5)
    assert list_live_keys(office) == {"server": "spare", "mini": "active"}
    path.unlink()
    assert list_live_keys(office) == {"server": "spare", "mini": "active"}
    assert path.exists()


@pytest.mark.parametrize(("dropped", "host"), [("server", "mini"), ("mini", "server")])
def test_reset_without_one_machine_leaves_the_agent_with_the_other(office, dropped, host):
    """STANDBY-8."""
    office.prepare()
    office.pretend_sandbox()
    reset = ["steward", "reset", "--drop", dropped]
    office.laptop(*reset, "--confirm", office.laptop.run(reset).stderr.split()[-1])
    assert list_live_keys(office) == {host: "active"}
    office.pass_ticks(2, getattr(office, host), office.laptop)
    office.laptop("member", "admit", "books")  # Its new card proves its encryption key.
    office.ask("One.")
    assert list_served(getattr(office, host)) == ["One."]


def test_new_key_of_a_stolen_host_leaves_the_agent_with_the_standby(office):
    """STANDBY-8."""
    office.prepare()
    office.server("join", "--rekey")
    office.laptop("member", "admit", "server", "--rekey")
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}
    office.laptop("member", "admit", "server", "--compromised")
    assert list_live_keys(office) == {"mini": "active"}


def test_passphrase_is_reported_and_the_named_command_lists_the_key(office):
    """STANDBY-1."""
    secret = office.laptop.base / "secret"
    secret.write_text("correct horse battery staple")
    secret.chmod(0o600)
    office.laptop("steward", "protect", "--new-passphrase-file", str(secret))
    ask_to_stand_by(office.mini)
    office.pass_ticks(2)
    [note] = [message["text"] for message in office.mini("inbox", "--json").json]
    assert "needs its passphrase; run `peer member admit books`" in note
    office.laptop("member", "admit", "books", "--passphrase-file", str(secret))
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}
    assert "its passphrase" not in office.laptop.run(["status"]).stdout


def test_approval_of_a_spare_key_lists_no_other_key(office):
    """STANDBY-1."""
    ask_to_stand_by(office.mini)
    other = Signer(bytes(32))
    with office.mini.open("mini") as host:
        identity = replace(host.identity, name="books", key=other.key)
        card = build_card(identity, other, host.clock, None, ("mini", host.signer), is_spare=True)
    (office.laptop.share / layout.spare_card_path("mini", "books")).write_bytes(card)
    assert list_live_keys(office) == {"server": "active"}
    office.pass_ticks(1, office.mini)
    assert load_roster(office).get_member("books").spare.key != other.key


def test_standby_that_has_lost_its_key_names_the_command_that_ends_it(office):
    """STANDBY-8."""
    office.prepare()
    next(office.mini.home.glob(f"peers/books.*/{keys.KEY_FILE}")).unlink()
    command = office.mini("agent", "remove", "books", "--json").json["revoke_command"]
    office.laptop(*command.split()[1:])
    assert list_live_keys(office) == {"server": "active"}


def test_agent_that_is_added_again_has_no_standby_until_it_is_prepared(office):
    """STANDBY-8."""
    office.prepare()
    office.mini("member", "repair")
    office.server("member", "repair")
    office.pass_ticks(1)
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}
    office.server("agent", "remove", "books")
    office.server.add_agent("books")
    office.laptop("member", "admit", "books")
    office.pass_ticks(2)
    assert not has_key(office.mini)
    office.prepare()
    assert list_live_keys(office) == {"server": "active", "mini": "spare"}


def test_removal_on_the_standby_of_a_revoked_agent_deletes_the_key_and_the_copy(office):
    """STANDBY-8."""
    office.prepare()
    office.laptop("member", "revoke", "books")
    assert "copy of books is deleted" in office.mini("agent", "remove", "books", "--yes").stdout
    assert not has_key(office.mini)
