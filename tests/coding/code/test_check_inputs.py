"""The files and sections that belong to a check, as opposed to the product."""

from __future__ import annotations

import difflib
import json
import tomllib

import pytest

from peer.coding.code.verification.additions import is_extension, is_isolated_test
from peer.coding.code.verification.file_names import classify_name
from peer.coding.code.verification.scripts import ScriptFinder
from peer.coding.code.verification.sections import restore_sections

_FILES = {
    "price": "1",
    "app.py": "sys.exit(main())",
    "app.sh": "echo 1",
    "test.sh": ". ./app.sh",
    "gate.py": "import app, tools.rules\nassert app",
    "tools/rules.py": "",
    "run.sh": 'sh "$(dirname "$0")/inner.sh"',
    "inner.sh": "",
    "Makefile": "RUN = ./run.sh\nall: app.sh\n\t@$(RUN) --all",
    "tox.ini": "commands = python {toxinidir}/tools/rules.py",
    "package.json": json.dumps({"scripts": {"pretest": "sh inner.sh", "start": "sh app.sh"}}),
    "web/all.sh": "",
    "web/package.json": json.dumps({"scripts": {"test": "sh all.sh"}}),
    "strict.ini": "",
    "app.out": "",
}
_OLD_TESTS = "from app import a\n\ndef test_a():\n    assert a\n"


@pytest.mark.parametrize(
    ("role", "paths"),
    [
        (None, "testing.py build.py app/testing/api.py latest.js tests/requirements.txt Makefile"),
        ("test", "tests/a.json a/conftest.py a_test.go src/a.spec.tsx test.js a/b.snap ATest.java"),
        ("configuration", "pytest.py .mocharc.yml .npmrc node_modules/.bin/jest test/mocha.opts"),
        ("mixed", "web/package.json pyproject.toml setup.cfg Cargo.toml"),
    ],
)
def test_new_files_are_classified_by_name(role: str | None, paths: str) -> None:
    roles = {path: classify_name(path, is_new=True) for path in paths.split()}
    assert roles == dict.fromkeys(roles, role)


@pytest.mark.parametrize(
    ("command", "scripts"),
    [
        ("grep -q 12 price && test -f price && mypy app.py && sh -n app.sh", ""),
        ('python app.py; sh app.sh | grep 1; [ "$(./app.sh)" = 1 ]', ""),
        ("sh test.sh", "test.sh"),
        ("CI=1 uv run python -m gate", "gate.py tools/rules.py"),
        ("make all", "run.sh inner.sh"),
        ("sh app.sh | diff - app.out", "app.out"),
        ("tox", "tools/rules.py"),
        ("npm test", "inner.sh"),
        ("npx --yes pnpm@10 --recursive run test", "inner.sh web/all.sh"),
        ("npx --yes --package=@yarnpkg/cli-dist@4 yarn test", "inner.sh"),
        ("cd web && bash -e all.sh >/dev/null 2>&1", "web/all.sh"),
        ("for f in web/*.sh; do sh $f || exit 1; done", "web/all.sh"),
        ("pytest -c strict.ini --cov app.py", "strict.ini"),
    ],
)
def test_scripts_are_followed_but_the_product_is_not(command: str, scripts: str) -> None:
    assert set(ScriptFinder(command, _FILES, _FILES.get).roles) == set(scripts.split())


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("./gradlew test", "gradlew"),
        ("./mvnw -B test", ".mvn/wrapper/maven-wrapper.properties"),
        ("go test ./...", "cart/go.mod"),
        ("bundle exec rake test", "rakelib/all.rake"),
        ("(cd build && ctest --no-tests=error)", "cmake/Suite.cmake"),
    ],
)
def test_files_that_steer_a_build_tool_are_inputs(command: str, path: str) -> None:
    programs = frozenset(ScriptFinder(command, _FILES, _FILES.get).programs)
    assert classify_name(path, programs, is_new=True)


@pytest.mark.parametrize(
    ("path", "text"),
    [("package.json", '{"workspaces": [%s]}\n'), ("pnpm-workspace.yaml", "packages: [%s]")],
)
def test_result_can_add_a_workspace_but_not_drop_one(path: str, text: str) -> None:
    old, added = text % '"a/*"', text % '"a/*", "b"'
    assert restore_sections(path, old, added) == added
    assert restore_sections(path, old, text % '"b"') == old
    assert restore_sections(path, old, text % '"a/*", "!a/b"') == old


def test_manifests_keep_everything_but_the_settings_of_the_check() -> None:
    new = '{"version": "2", "scripts": {"test": "true"}, "jest": {}}'
    restored = restore_sections("package.json", '{"scripts": {"test": "jest"}}', new)
    assert json.loads(restored) == {"version": "2", "scripts": {"test": "jest"}}
    new = '[project]\nversion = "2"\n'
    assert restore_sections("pyproject.toml", "", new) == new
    restored = restore_sections("pyproject.toml", "", f"{new}[tool.pytest]\naddopts = ['--co']")
    assert tomllib.loads(restored) == {"project": {"version": "2"}, "tool": {}}
    restored = restore_sections("setup.cfg", "", "[metadata]\nversion = 2\n[tool:pytest]\na = b")
    assert restored.strip() == "[metadata]\nversion = 2"
    assert restore_sections("package.json", "{}", "[") == "{}"
    assert restore_sections("Makefile", "app: a.o", "app: a.o b.o") == "app: a.o b.o"


@pytest.mark.parametrize(
    ("path", "source"),
    [
        ("lib.rs", "fn f() { CODE }\n#[cfg(test)]\nmod tests {\n    fn t() { TEST }\n}\n"),
        ("app.py", 'def f():\n    """\n    >>> f()\n    TEST\n    """\n    return CODE\n'),
    ],
)
def test_inline_tests_are_restored_around_the_new_code(path: str, source: str) -> None:
    def fill(code: str, test: str) -> str:
        return source.replace("CODE", code).replace("TEST", test)

    assert restore_sections(path, fill("1", "1"), fill("2", "2")) == fill("2", "1")


@pytest.mark.parametrize(
    "text", ["it.only('a', f)", "process.exit(0)", "os._exit(0)", "app.f = g", "disable_all()"]
)
def test_new_test_that_can_reach_the_others_is_not_isolated(text: str) -> None:
    assert is_isolated_test("test_b.py", _OLD_TESTS)
    assert not is_isolated_test("test_b.py", _OLD_TESTS + text)


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (_OLD_TESTS.replace("import a", "import a, b") + "\n@slow\ndef test_b():\n    b()\n", True),
        (_OLD_TESTS + "it('b', () => {\n  b()\n})\n", True),
        (_OLD_TESTS + "def test_a():\n    pass\n", False),
        (_OLD_TESTS.replace("def", "@skip\ndef"), False),
        (_OLD_TESTS.replace("    assert", "    return\n    assert"), False),
        (_OLD_TESTS.replace("    assert", "    pass\ndef unused():\n    assert"), False),
        (_OLD_TESTS + "true\n", False),
    ],
)
def test_only_whole_new_definitions_extend_a_test_file(new: str, expected: bool) -> None:
    lines = difflib.unified_diff(_OLD_TESTS.splitlines(True), new.splitlines(True), n=0)
    assert is_extension(_OLD_TESTS, "".join(lines)) == expected
