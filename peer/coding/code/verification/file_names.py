"""Classify files by the naming conventions of common test runners, linters and build tools.

A pattern matches the end of a path, or the whole path if it starts with `/`. `*` stays within one
name, `**` does not, and `{a,b}` lists alternatives. The first matching row decides.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Literal

# `test`: a test, or its helper, fixture or snapshot.
# `configuration`: a file or script that decides how tests run, even when it is new.
# `mixed`: a file of which only some sections belong to the check.
Role = Literal["test", "configuration", "mixed"]

SCRIPT_SUFFIX = "{js,cjs,mjs,jsx,ts,cts,mts,tsx}"
MAKEFILES = "{GNUmakefile,Makefile,makefile} *.mk"
BUILD_FILES = "setup.py pom.xml {build,settings}.gradle{,.kts} CMakeLists.txt meson.build mix.exs"
_SOURCE_SUFFIX = f"{{py,sh,bash,go,rs,rb,c,cc,cpp,exs,php,lua,dart,pl,R,{SCRIPT_SUFFIX}}}"
TEST_CASES = f"""
    test{{,s,_*,-*}}.{_SOURCE_SUFFIX} *{{_,-,.}}test{{,s,-d}}.{_SOURCE_SUFFIX}
    *{{.,-,_}}spec.{{rb,lua,sh,{SCRIPT_SUFFIX}}} *.cy.{SCRIPT_SUFFIX} *.{{bats,feature}}
    *Test{{,s}}.{{java,kt,scala,cs,php,swift}} {{test,tests,spec,__tests__}}/**.{SCRIPT_SUFFIX}
"""
_PYTHON_TOOLS = """{pytest,_pytest,pluggy,unittest,doctest,coverage,tox,nox,mypy,ruff,flake8,\
nose2,pylint,pyflakes,black,compileall,py_compile}"""
# A new file of such a name is loaded in place of the tool. An existing one is the product.
_SHADOWS = f"/{{,src/}}{_PYTHON_TOOLS}{{.py,.pyc,/__init__.py,/__main__.py}}"
_ROLES: tuple[tuple[Role | None, str], ...] = (
    ("configuration", "{node_modules,.{,*-}venv,__mocks__,__pycache__}{,/**} /venv/**"),
    (None, "*requirements*.{txt,in} package-lock.json {yarn,uv,poetry,Cargo}.lock go.{mod,sum}"),
    ("mixed", f"package.json composer.json pyproject.toml setup.cfg Cargo.toml {BUILD_FILES}"),
    (
        "configuration",
        """
        {,.}pytest.{ini,toml} tox.{ini,toml} noxfile.py .coveragerc{,.toml} {,.}mypy.ini .flake8
        {,.}ruff.toml {,.}pylintrc pyrightconfig.json .pre-commit-config.yaml
        {unittest,nose,nose2}.cfg .noserc .{s,}testr.conf {,.}behave{.ini,rc}
        {site,user}customize{.py,/__init__.py} *.{dist,egg}-info/entry_points.txt
        .{mocha,nyc,c8,tap,npm,yarn,babel,swc,eslint,prettier,stylelint,jshint,shellcheck}rc{,.*}
        .{eslint,prettier,stylelint,jshint,markdownlint}ignore mocha.opts jasmine.json
        {jest,vitest,karma,playwright,cypress}{.,-}{conf,setup,workspace}* setupTests.*
        {ava,nyc,c8,vite,babel,eslint,prettier,stylelint,xo}.config.* {ts,js}config{,.*}.json
        biome.json{,c} bunfig.toml .pnpmfile.cjs .cargo/config{,.toml} nextest.toml
        {,.}{clippy,rustfmt}.toml .golangci.* .rspec .rubocop*.yml phpunit.xml{,.dist}
        phpstan*.neon{,.dist} .mvn/*.config .bazelrc {mvn,gradle}w {.mvn,gradle}/wrapper/**
        .yarn/{releases,plugins}/** {turbo,nx,lerna}.json .bundle/config CTestCustom.cmake{,.in}
        junit-platform.properties
        """,
    ),
    (
        "test",
        f"""
        {TEST_CASES} conftest.py *.{{snap,snapshot,ambr,golden,expected}}
        /{{expected*,cases,test*cases}}.{{txt,json,out,csv,yaml,yml}} *test_helper{{,s}}{{,.*}}
        {{test,tests,Tests,*.Tests,*_tests,*-tests,__tests__,e2e,testdata,test_data,test-d}}/**
        {{__snapshots__,__fixtures__,tap-snapshots}}/** spec/{{**.rb,fixtures/**}}
        /{{t,testing,testsuite,fixtures,snapshots,golden,expected,cypress,features/steps}}/**
        /{{test,tests,expected}}
        """,
    ),
)
# These files matter only if the check runs one of the programs.
_PROGRAM_ROLES: tuple[tuple[str, Role, str], ...] = (
    ("make gmake", "mixed", MAKEFILES),
    ("diff cmp", "test", "*.{out,ok,stdout,stderr} /cases/**"),
    ("just", "configuration", "{j,J,.j}ustfile"),
    ("rake", "configuration", "Rakefile *.rake"),
    ("ctest", "mixed", "*.cmake"),
    ("ctest", "test", "{unit,xml,self,run}test{,s}.{c,cc,cpp}"),
    ("pnpm", "mixed", "pnpm-workspace.yaml"),
    ("task", "configuration", "Taskfile.{yml,yaml}"),
    ("grunt gulp", "configuration", "{Grunt,gulp}file.*"),
    ("ruff black prettier standard xo biome rg", "configuration", ".gitignore .ignore"),
)
_WILDCARDS = {".": r"\.", "**": ".+", "*": "[^/]*", "{": "(?:", ",": "|", "}": ")"}


def classify_name(
    path: str, programs: frozenset[str] = frozenset(), *, is_new: bool = False
) -> Role | None:
    """Return a file's role in a check, or None if its name suggests none.

    Args:
        path: The path in the repository.
        programs: The programs that the check runs.
        is_new: Whether the base lacks the file.
    """
    if is_new and match_path(path, _SHADOWS):
        return "configuration"
    if is_new and "go" in programs and path.endswith("/go.mod"):
        return "configuration"  # `go test ./...` skips a directory that has become a module.
    for names, program_role, patterns in _PROGRAM_ROLES:
        if programs.intersection(names.split()) and match_path(path, patterns):
            return program_role
    return next((role for role, patterns in _ROLES if match_path(path, patterns)), None)


def match_path(path: str, patterns: str) -> bool:
    """Return whether a path matches any of some patterns, which white space separates."""
    return bool(_compile_patterns(patterns).search(f"/{path}"))


@lru_cache(maxsize=256)
def _compile_patterns(patterns: str) -> re.Pattern[str]:
    expression = "|".join(
        ("^" if pattern.startswith("/") else "/") + pattern for pattern in patterns.split()
    )
    for wildcard, replacement in _WILDCARDS.items():
        expression = expression.replace(wildcard, replacement)
    return re.compile(rf"(?s)(?:{expression})\Z")
