"""The gate recognizes files that run by themselves or hide content, and no ordinary ones."""

from __future__ import annotations

import json
from urllib.parse import unquote

import pytest

from peer.coding.code.git.patches import FilePatch
from peer.coding.code.merging.hidden_content import classify_content, list_colliding_paths
from peer.coding.code.merging.self_running import Triggers, classify_name, read_install_steps
from peer.coding.tasks.policy.acceptance import encode_path


def add_file(path: str, text: str = "text") -> FilePatch:
    patch = "@@ -0,0 +1 @@\n" + "".join(f"+{line}\n" for line in text.split("\n"))
    return FilePatch("A", path, path, "000000", "100644", "", "new", added=1, patch=patch)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("one\r\n\ttwo\r", None),
        ("\ufeffusing System;", None),
        ("one\n\f\ntwo", None),
        ("\U0001f469\u200d\U0001f4bb \u2764\ufe0f\u200d\U0001f525 1\ufe0f\u20e3", None),
        ("\U0001f3f4\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f", None),
        ("日本語 \u0645\u06cc\u200c\u0631\u0648\u0645 \u05d0\u200f.", None),
        ("# comment\rrun()", "hidden_characters"),
        ("a\0b", "hidden_characters"),
        ("\x1b[2K", "hidden_characters"),
        ("\u05d0\u202e admin", "hidden_characters"),
        ("is\u200dAdmin", "hidden_characters"),
        ("one\n\ufefftwo", "hidden_characters"),
        ("\u2764\ufe01\ufe02\ufe03", "hidden_characters"),
        ("text\U000e0041", "hidden_characters"),
        ("caf\udce9", "invalid_encoding"),
        pytest.param(" " * 10_000 + "run()", "long_line", id="long"),
    ],
)
def test_added_text_is_flagged_only_if_it_can_mislead(text: str, reason: str | None) -> None:
    """GATE-2."""
    assert classify_content(add_file("a.txt", text)) == reason


def test_binary_file_is_flagged_unless_it_is_deleted_or_only_moved() -> None:
    image = FilePatch("R", "a.png", "img/a.png", "100644", "100644", "1", "1", is_binary=True)
    assert classify_content(image) is None
    assert classify_content(image._replace(new_blob="")) is None
    assert classify_content(image._replace(new_blob="2")) == "binary"
    assert classify_content(image._replace(path="json.so")) == "binary"


def test_links_odd_names_and_hiding_attributes_are_flagged() -> None:
    assert classify_content(add_file("a")._replace(new_mode="120000")) == "symbolic_link"
    assert classify_content(add_file("a")._replace(new_mode="160000")) == "submodule"
    for name in ("a\nb", "a\u202etxt.sh", "caf\udce9", "GITHUB~1/workflows/a.yml"):
        assert classify_content(add_file(name)) == "misleading_name"
    for rule in ("*.py -diff", "* binary", "a.js linguist-generated", "[attr]x filter=y"):
        assert classify_content(add_file("src/.gitattributes", rule)) == "attributes"
    assert classify_content(add_file(".gitattributes", "* text=auto\n*.png binary")) is None


def test_new_names_collide_by_case_normalization_and_directory() -> None:
    colliding = {"readme", "SRC/b", "cafe\u0301", "run."}
    added = {*colliding, "docs/b"}
    existing = {"README", "src/a", "caf\xe9", "run", "docs/a"}
    assert list_colliding_paths(added, added | existing) == colliding


def test_self_running_names_match_in_any_case_and_at_any_depth() -> None:
    """GATE-3."""
    for path in (".GitHub/Workflows/a.yml", "web/.envrc", "api/AGENTS.md", ".husky./pre-push"):
        assert classify_name(path), path
    assert classify_name(".claude/settings.json") == "agent"
    assert classify_name(".githooks/pre-commit") == "hook"
    assert classify_name("src/peer_extensions/sample/__init__.py") == "install"
    for path in ("src/hooks/use.js", ".github/CODEOWNERS", ".envrc.example", "uv.lock", "Makefile"):
        assert classify_name(path) is None, path
    renamed = add_file("old.yml")._replace(old_path=".github/workflows/test.yml")
    assert Triggers().classify(renamed) == "ci"


def test_scripts_that_settings_name_and_targets_of_links_run_too() -> None:
    triggers = Triggers()
    triggers.add_settings(".husky/pre-push", '# See a.sh\n"$(dirname "$0")/../bin/lint" README.md')
    triggers.add_settings(".claude/settings.json", '{"command": "$PROJECT/tools/my hook.py"}')
    triggers.add_settings("AGENTS.md", "Edit src/app.py, and read @docs/rules.md.")
    triggers.add_settings(".github/workflows/test.yml", "run: pytest test_app.py")
    triggers.add_settings("package.json", '{"scripts": {"prepare": "node i.js", "a": "node a.js"}}')
    triggers.add_settings(".peer.toml", 'check = "python test_app.py"')
    triggers.add_settings(".claude/settings.local.json", '{"allow": ["Bash(python src/app.py)"]}')
    triggers.add_link(".github", "meta")
    triggers.add_link("meta/loop", "meta")
    for path in ("bin/lint", "tools/my hook.py", "docs/rules.md", "i.js", "meta/workflows/a.yml"):
        assert triggers.classify(add_file(path)), path
    for path in ("a.sh", "README.md", "src/app.py", "test_app.py", "a.js", "meta/CODEOWNERS"):
        assert triggers.classify(add_file(path)) is None, path


def test_only_scripts_that_an_installation_reaches_count_in_a_manifest() -> None:
    def read(**scripts: str) -> object:
        return read_install_steps(json.dumps({"scripts": {"prepare": "npm run build", **scripts}}))

    assert read() == read(test="jest")
    assert read() not in (read(postinstall="x"), read(build="x"), read(prebuild="x"))


def test_suggested_path_has_no_character_that_ends_a_quotation_in_any_shell() -> None:
    path = 'a\\\'; run "$(x)" `y` !z \u2019 %41'
    assert unquote(encode_path(path)) == path
    for character in "\\'\"$`!\u2019":
        assert character not in encode_path(f"a{character}")
