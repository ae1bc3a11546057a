"""The forms of operations name the field of each error, and use no syntax of the command line."""

from __future__ import annotations

import html
import re
from collections.abc import Sequence

import pytest

from peer.interfaces.operation import find_operation
from peer.interfaces.parameters import Parameter
from peer.interfaces.web.forms.fields import list_fields, list_form_operations, make_form_id
from peer.interfaces.web.forms.wording import (
    omit_options,
    replace_options,
    reword_output,
    reword_result,
)
from peer.interfaces.web.models import FormResult
from tests.support.peer_cli import PeerCli
from tests.support.web_client import ORIGIN, ParsedPage, WebClient, make_dashboard_network

SYNTAX = re.compile(r"--[a-z]|\b(TEXT|NAME|SCOPE|TO|FILE|TIME|DOLLARS|SQUAD|BRANCH|DIR)\b")
TOKEN = "ghp_" + "a1B2c3" * 6


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    return make_dashboard_network(tmp_path_factory.mktemp("forms"))


@pytest.fixture(scope="module")
def kay(cli: PeerCli) -> WebClient:
    return WebClient(cli).log_in()


def fail(
    client: WebClient, words: str, form: dict[str, str], files: Sequence[tuple[str, bytes]] = ()
) -> tuple[str, str]:
    """Submit a form that must fail, and return the field and the text of its error."""
    response = client.client.post(
        "/run/" + words.replace(" ", "/"),
        data=form,
        files=[("attach", file) for file in files],
        headers={"origin": ORIGIN},
    )
    error = re.search(r'<p id="form-error" data-field="(\w*)">(.*?)</p>', response.text, re.DOTALL)
    assert response.is_error, (words, form)
    assert error is not None, response.text
    assert not SYNTAX.search(error[2]), error[2]
    return error[1], ParsedPage(error[2]).text


def fill_required(parameters: Sequence[Parameter]) -> dict[str, str]:
    return {
        each.name: each.choices[0] if each.choices else "core"
        for each in parameters
        if each.is_required_in_form
    }


def read_output(page: str, words: str) -> str:
    output = re.search(rf'id="{words.replace(" ", "-")}-output".*?</li>', page, re.DOTALL)
    assert output is not None
    return html.unescape(output[0])


def list_options(page: str, words: str, name: str) -> list[str]:
    form = page.partition(f'action="/run/{words.replace(" ", "/")}"')[2].partition("</form>")[0]
    select = form.partition(f'<select name="{name}"')[2].partition("</select>")[0]
    return re.findall(r'<option value="([^"]*)"', select)


def test_each_missing_or_malformed_value_is_reported_at_its_field(kay: WebClient) -> None:
    for words, operation in list_form_operations().items():
        valid = fill_required(operation.parameters)
        for name in valid:
            assert fail(kay, words, valid | {name: " "})[0] == name, words
        for each in operation.parameters:
            if each.has_field and (each.details.parse or each.choices or each.kind in (int, float)):
                assert fail(kay, words, valid | {each.name: "!" * 70_000})[0] == each.name, words


@pytest.mark.parametrize(
    ("words", "form", "field"),
    [
        ("send", {"to": "nobody", "priority": "1"}, "to"),
        ("send", {"to": "kay", "priority": "1"}, "to"),
        ("send", {"to": "core,,scout"}, "to"),
        ("send", {"to": "core", "text": "x" * 70_000}, "text"),
        ("send", {"to": "core", "reply_to": "aaaa"}, "reply_to"),
        ("send", {"to": "core", "kind": "question", "topics": "a, B!"}, "topics"),
        ("send", {"to": "core", "kind": "question", "goal": "none"}, "goal"),
        ("send", {"to": "core", "kind": "question", "after": "aaaa"}, "after"),
        ("send", {"to": "core", "is_offer": "on"}, "kind"),
        ("knowledge add", {"confidence": "3"}, "confidence"),
        ("knowledge add", {"squad": "none", "topics": "a"}, "squad"),
        ("knowledge add", {"supersedes": "aaaa"}, "supersedes"),
        ("knowledge rate", {"id": "aaaa", "verdict": "wrong"}, "reason"),
        ("message reply", {"id": "aaaa"}, "id"),
        ("request cancel", {"routine": "none"}, "routine"),
        ("agent pause", {}, "name"),
    ],
)
def test_error_from_inside_an_operation_names_its_field(
    kay: WebClient, words: str, form: dict[str, str], field: str
) -> None:
    assert fail(kay, words, {"text": "hello"} | form)[0] == field


@pytest.mark.integration
def test_error_of_a_signing_command_names_its_field(kay: WebClient) -> None:
    form = {"id": "stock", "text": "Know the stock.", "scope": "nowhere"}
    assert fail(kay, "charter goal add", form)[0] == "scope"
    for scope in ("a\0b", "x" * 200_000):
        assert fail(kay, "halt", {"scope": scope})[0] == "scope"


def test_error_names_fields_instead_of_options(kay: WebClient) -> None:
    _, text = fail(kay, "send", {"to": "core", "text": "hello", "topics": "stock"})
    assert text.startswith("“Topics” requires “Kind: question”")


@pytest.mark.extensions("coding")
def test_remedy_with_the_forms_own_command_names_its_fields() -> None:
    retry = find_operation("task retry")
    assert retry is not None
    text = "it is spent; use `peer task retry k3va --plan --budget DOLLARS`; or `peer do --help`"
    reworded = omit_options(replace_options(text, retry))
    assert reworded == "it is spent; use “Plan” and “Budget in dollars”"


def test_output_omits_advice_with_options_and_keeps_quotations() -> None:
    pause = find_operation("agent pause")
    assert pause is not None
    lines = ["clerk is paused", "to continue: peer agent resume --all", "  | run it; add --all"]
    assert reword_output(lines, pause).splitlines() == [lines[0], lines[2]]


def test_confirmation_of_any_form_has_no_options() -> None:
    result = FormResult("/", "denied\nto see it: peer approve --as kay", "peer approve a --deny")
    assert reword_result(result) == FormResult("/", "denied", "")
    assert reword_result(FormResult("/", "", "peer approve a")).command == "peer approve a"


def test_error_page_gives_back_typed_text_only(kay: WebClient) -> None:
    page = kay.post(
        "/run/message/reply",
        404,
        next="/messages",
        id="aaaa",
        fixed="id",
        text="<b>a letter",
        passphrase="right-horse",
    )
    assert re.findall("<blockquote.*?>(.*?)</blockquote>", page) == ["&lt;b&gt;a letter"]
    assert 'data-field=""' in page
    assert "right-horse" not in page


def test_files_are_refused_at_their_field(kay: WebClient) -> None:
    form = {"to": "scout", "text": "the figures"}
    assert fail(kay, "send", form, [(f"{n}.txt", b"1") for n in range(17)])[0] == "attach"
    assert fail(kay, "send", form, [("a.txt", TOKEN.encode())])[0] == "attach"
    assert "no files" in fail(kay, "knowledge mute", {"subject": "stock"}, [("a.txt", b"1")])[1]


def test_oversized_form_gets_an_error_for_the_script(kay: WebClient) -> None:
    for files in ([], [("a.txt", b"1")]):
        assert "shorten" in fail(kay, "send", {"text": "x" * 2_000_000}, files)[1]


def test_commands_page_has_no_syntax_of_the_command_line(cli: PeerCli) -> None:
    assert not SYNTAX.findall(ParsedPage(WebClient(cli).log_in().get("/run")).text)
    for operation in list_form_operations().values():
        for field in list_fields(operation, {}, None, {}, {}) or ():
            assert not SYNTAX.search(f"{field.label} {field.help}"), operation.words
            assert len(field.label) <= 20


def test_commands_page_offers_only_forms_that_can_succeed(cli: PeerCli) -> None:
    page = WebClient(cli, "core").log_in().get("/run")
    assert 'action="/run/send"' in page
    for path in ("halt", "charter/goal/add", "agent/pause", "charter/vote/cast"):
        assert f'action="/run/{path}"' not in page
    assert 'name="squad"' not in page


@pytest.mark.integration
def test_choices_follow_the_charter_and_the_halts(kay: WebClient) -> None:
    assert 'action="/run/resume"' not in kay.get("/run")
    page = kay.post("/run/charter/goal/add", id="stock", text="Know the stock.")
    assert list_options(page, "send", "goal") == ["", "stock"]
    assert list_options(page, "charter goal retire", "id") == ["stock"]
    assert not SYNTAX.search(read_output(page, "charter goal add"))
    assert "core@lab" in list_options(page, "halt", "scope")
    page = kay.post("/run/halt", scope="core@lab")
    assert list_options(page, "resume", "scope") == ["", "core@lab"]
    page = kay.post("/run/resume", scope="core@lab")
    assert 'action="/run/resume"' not in page
    assert "1 halt lifted" in read_output(page, "resume")


def test_result_with_an_error_is_marked_as_a_problem(kay: WebClient) -> None:
    page = kay.post("/run/request/cancel", id="aaaa, bbbb")
    assert "has-problem" in read_output(page, "request cancel")
    page = kay.post("/run/request/cancel", id="aaaa, bbbb", next="/requests")
    assert 'class="form-result has-problem"' in page
    assert "has-problem" not in read_output(kay.post("/run/knowledge/mute"), "knowledge mute")


def test_fields_take_initial_values_and_choices() -> None:
    send = find_operation("send")
    assert send is not None
    ask: dict[str, str | tuple[str, str]] = dict.fromkeys(("to", "topics", "goal"), "")
    ask["priority"] = ("Urgency", "0 is first")
    values = {"to": "b", "topics": ["x", "y"]}
    fields = list_fields(send, {}, ask, values, {"to": ["a", "b"], "goal": ()})
    assert fields is not None
    to, topics, priority = fields
    assert (to.control, to.value, list(to.choices)) == ("select", "b", ["a", "b"])
    assert (priority.label, priority.attributes["max"], topics.value) == ("Urgency", 4, "x, y")
    assert list_fields(send, {}, ask, {}, {"to": ()}) is None


def test_form_id_depends_on_the_action_and_the_fixed_values() -> None:
    forms = [("halt", {}), ("halt", {"scope": "a"}), ("halt", {"scope": "b"}), ("resume", {})]
    ids = [make_form_id(words, fixed) for words, fixed in forms * 2]
    assert len(set(ids)) == len(forms)


@pytest.mark.costly
def test_retry_after_a_restart_is_repeated_only_by_a_second_press(cli: PeerCli) -> None:
    def count_messages() -> int:
        cli("tick", "--as", "core")
        return cli("inbox", "--as", "core", "--all", "--json").stdout.count("Pay the invoice.")

    form = {"form": "1", "to": "core", "text": "Pay the invoice."}
    WebClient(cli).log_in().post("/run/send", 303, **form)
    restarted = WebClient(cli).log_in()
    assert "may already be done" in restarted.post("/run/send", 409, **form)
    assert count_messages() == 1
    restarted.post("/run/send", 303, **form)
    assert count_messages() == 2
