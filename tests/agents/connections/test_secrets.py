"""The secrets of connections: their storage, their templates and their masking."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from itertools import product
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.connections.secrets import (
    delete_secret,
    encode_for_path,
    encode_for_query,
    fill_template,
    load_secret,
    mask_formats,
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


def test_deleted_secret_is_gone_and_its_file_has_a_stable_name(agent: LocalPeer) -> None:
    """An upgrade must find the files of the stored secrets."""
    save_secret(agent, "TOKEN", WORD)
    assert list(Path(agent.folder or "").glob("*[!0-9a-f]f98103e9217f0992.json"))
    assert [delete_secret(agent, "TOKEN") for _ in range(2)] == [True, False]
    assert (load_secret(agent, "TOKEN"), mask_secrets(agent, WORD, is_cut=True)) == (None, WORD)


def test_cut_text_loses_twelve_characters_for_each_byte_of_the_longest_secret(
    agent: LocalPeer,
) -> None:
    for value, kept in (("", 188), ("abcdé", 128), ("abc", 128)):
        save_secret(agent, f"KEY{len(value)}", value)
        assert mask_secrets(agent, "." * 200, is_cut=True) == "." * kept


def test_secret_is_masked_as_a_word_from_4_characters_and_anywhere_from_8(agent: LocalPeer) -> None:
    masked = {}
    for length in (3, 4, 7, 8, 9):
        save_secret(agent, "KEY", value := WORD[:length])
        masked[length] = mask_secrets(agent, f"{value} x{value}x").count("[secret]")
    assert masked == {3: 0, 4: 1, 7: 1, 8: 2, 9: 2}


@pytest.mark.parametrize("secret", [WORD, f"{WORD}x", f"{WORD}xy"])
def test_base64_keeps_only_the_characters_that_a_secret_shares_with_its_neighbours(
    agent: LocalPeer, secret: str
) -> None:
    """KEYS-2."""
    save_secret(agent, "TOKEN", secret)
    for offset in range(3, 6):
        text = base64.b64encode(f"{'~' * offset}{secret}~~~~".encode()).decode()
        start, end = -(-offset * 4 // 3), (offset + len(secret)) * 4 // 3
        assert mask_secrets(agent, text) == f"{text[:start]}[secret]{text[end:]}"
        twice = base64.b64encode(text.encode()).decode()
        assert "[secret]" in mask_secrets(agent, twice)


def test_secret_with_control_characters_is_masked_in_json(agent: LocalPeer) -> None:
    save_secret(agent, "KEY", secret := "one\ttwo\nthree é/x")
    for text in (json.dumps(secret), json.dumps(secret, ensure_ascii=False).replace(" ", "\\ ")):
        assert mask_secrets(agent, text) == '"[secret]"'


@pytest.mark.parametrize(
    "form",
    ["key {} here", pytest.param("[" * 5_000 + " {}", id="deep"), '["{}", "\\n", "\\u00e9"]'],
)
def test_well_known_credential_is_masked_and_nothing_else(form: str) -> None:
    assert mask_formats(form.format("ghp_" + "Zq7Xw3" * 6)) == form.format("[secret]")
