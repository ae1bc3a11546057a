"""Tests of the review pages' Markdown, line numbers, context and limits."""

from __future__ import annotations

import re
from difflib import unified_diff

import pytest

from peer.coding.code.merging.diff import FileDiff
from peer.coding.code.web import changes
from peer.interfaces.web.markdown import MAX_MARKDOWN_CHARS, render_markdown
from peer.interfaces.web.models import PageRequest
from soma_protocol.records import replace
from tests.support.web_client import ParsedPage

OLD = [f"line {number}" for number in range(1, 201)]
NEW = [*OLD[:50], "first", "second", *OLD[51:120], *OLD[125:]]
PATCH = "".join(f"{line}\n" for line in list(unified_diff(OLD, NEW, lineterm=""))[2:])


def make_file(path: str, text: str) -> FileDiff:
    return FileDiff(path, path, "added", None, 1, 0, False, False, f"@@ -0,0 +1 @@\n{text}")


@pytest.mark.parametrize(
    "text",
    [
        '<div class="panel"><script>alert(1)</script></div>',
        "[a](javascript:alert(1)) [b](JaVa&#83;cript:x) <vscode://x> [c](data:image/png;base64,x)",
        "[Merge](/merge) [a](//example.org) [b](#decision) [c](https://example.org@example.com)",
        "![a](/icon.svg)",
        "# Checked\n## Checked",
        '```x&#32;panel" id="decision\ncode\n```',
        "|a|\n|-:|\n|&#x202e;\x1b|",
        pytest.param("<script>" * MAX_MARKDOWN_CHARS, id="long"),
    ],
)
def test_markdown_cannot_load_run_or_imitate_anything(text: str) -> None:
    """WEB-8."""
    html = render_markdown(text)
    assert not ParsedPage(html).tags & {"a", "img", "script", "div", "h1", "h2"}
    assert set(re.findall(r"<\w+ ([^>]*)>", html)) <= {'class="language-x"'}
    assert not {"\u202e", "\x1b"} & set(html)


def test_markdown_is_formatted_and_a_remote_image_becomes_a_link_that_names_its_host() -> None:
    html = render_markdown("- **a** `b` ![c](https://example.org/c.png)")
    assert ParsedPage(html).tags == {"ul", "li", "strong", "code", "a"}
    assert 'data-host="example.org"' in html


def test_large_or_many_files_never_displace_a_small_one() -> None:
    files = [make_file("long", "+a\n" * 50_000), make_file("wide", f"+{'a' * 3_000_000}\n")]
    files += [make_file(f"medium{number}", "+a\n" * 19) for number in range(400)]
    rows, paging = changes.lay_out_files([*files, make_file("small", "+a\n")], PageRequest({}, {}))
    shown = [row["path"] for row in rows if row["is_shown"]]
    assert (len(rows), shown[0]) == (len(files) + 1, "small")
    assert not {"long", "wide"} & set(shown)
    assert paging.total == 50_001 + 1_501 + 400 * 20 + 2


def test_file_key_follows_the_content_and_is_unique() -> None:
    file = make_file("logo", "")
    for other in (replace(file, new_blob="a"), replace(file, new_type="executable")):
        assert changes.index_files([file]).keys() != changes.index_files([other]).keys()
    assert len(changes.index_files([file, file])) == 2


def test_small_text_cannot_become_a_huge_table() -> None:
    text = "|a" * 200 + "\n" + "|-" * 200 + "\n" + "a\n" * 300
    assert len(render_markdown(text)) < 2 * len(text)
