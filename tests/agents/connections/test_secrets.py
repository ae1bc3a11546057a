"""The secrets of connections: their storage, their templates and their masking."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.connections.secrets import (
    encode_for_path,
    encode_for_query,
    fill_template,
    load_secret,
    mask_secrets,
    save_secret,
)
from peer.agents.connections.transport import NotSentError
from peer.home.agent_access import is_closed_in_any_home
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SecretError
from tests.support.echoes import ENCODINGS, reveals
from tests.support.turns import OWNER, Team

WORD = "Zq7wLk29xTr4"
SECRETS = (f"{WORD}9hB", f"p&ss/\"w'<o>+r%41d é\\?~ {WORD}=", f"{WORD}.{'aB3-_' * 200}")


@pytest.fixture
def agent(make_team: Callable[..., Team]) -> LocalPeer:
    return make_team(clerk=lambda _: None)["clerk"]


def test_secret_is_masked_in_every_encoding_of_an_echo(agent: LocalPeer) -> None:
    """KEYS-2."""
    for secret in SECRETS:
        save_secret(agent, "TOKEN", secret)
        sent_forms = {secret, encode_for_path(secret), encode_for_query(secret)}
        for sent, (name, encode) in product(sent_forms, ENCODINGS.items()):
            echo = f"before {encode(f'Bearer {sent}, and more')} after"
            masked = mask_secrets(agent, echo)
            assert reveals(echo, WORD), name
            assert not reveals(masked, WORD), name
            assert (masked[:7], masked[-6:]) == ("before ", " after"), name


def test_cut_text_does_not_end_with_the_beginning_of_a_secret(agent: LocalPeer) -> None:
    """KEYS-2."""
    save_secret(agent, "TOKEN", f"{WORD}/{WORD[::-1]}")
    for encode in ENCODINGS.values():
        echo = encode(f"{WORD}/{WORD[::-1]}")
        masked = mask_secrets(agent, "." * 1000 + echo[:-5], is_cut=True)
        assert set(masked) == {"."}


def test_random_part_of_a_secret_is_masked_without_its_prefix(agent: LocalPeer) -> None:
    save_secret(agent, "TOKEN", f"production_{WORD}{WORD}")
    assert mask_secrets(agent, f"production: {WORD}{WORD}") == "production: [secret]"


def test_short_secret_is_masked_only_as_a_word(agent: LocalPeer) -> None:
    save_secret(agent, "PIN", "4711")
    save_secret(agent, "TINY", "42")
    assert mask_secrets(agent, "pin=4711 id=147119 42") == "pin=[secret] id=147119 42"


def test_template_is_filled_once_and_cannot_name_an_internal_key(agent: LocalPeer) -> None:
    save_secret(agent, "A", "${B}\\1")
    save_secret(agent, "a", "lower")
    save_secret(agent, "oauth:mail", WORD)
    assert fill_template(agent, "${A} ${a} ${oauth:mail} $A") == "${B}\\1 lower ${oauth:mail} $A"
    assert (load_secret(agent, "oauth:mail"), mask_secrets(agent, WORD)) == (WORD, "[secret]")
    with pytest.raises(NotSentError, match="`peer agent secret clerk B`"):
        fill_template(agent, "${B}")


def test_secret_is_in_one_closed_file_of_one_agent(
    make_team: Callable[..., Team], tmp_path: Path
) -> None:
    """KEYS-1."""
    team = make_team(clerk=lambda _: None, buyer=lambda _: None)
    save_secret(team["clerk"], "TOKEN", WORD)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    [path] = [path for path in files if WORD.encode() in path.read_bytes()]
    assert is_closed_in_any_home(str(path))
    assert load_secret(team["buyer"], "TOKEN") is None
    path.write_text("{")
    assert load_secret(team["clerk"], "TOKEN") is None


def test_agent_that_has_learnt_its_secret_cannot_pass_it_on(make_team: Callable[..., Team]) -> None:
    def take_turn(turn: Turn) -> str:
        with pytest.raises(SecretError):
            turn.send(OWNER, f"It is {WORD}.")
        return f"I found {WORD}."

    team = make_team(clerk=take_turn)
    save_secret(team["clerk"], "TOKEN", WORD)
    team.api().send("clerk", "Tell me.", kind="question")
    team.run(2)
    assert team.read_inbox() == [("answer", "I found [secret].")]
