"""Run the tests against each mutant of a sample. This rewrites modules, so it runs in a copy.

1. The unit tests of `make test` in `SUITES` run once, must pass, and have their lines recorded.
2. Each mutant meets the tests that reach its line, until one fails. Leaving out the rest
   of `make test` can only lower the rate.
3. Only a failed test kills a mutant. If the tests cannot be run, it counts as a survivor. One that
   cannot be imported, or that `equivalent.toml` lists, is replaced by the next.

Starting pytest takes longer than most kills. The tests are therefore collected once, and a fork of
that process replaces the code of the mutated function. The parent runs no test, so no fork inherits
a template that the original code has built. A mutant outside a function needs a new interpreter.
"""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import time
import tomllib
import warnings
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, NamedTuple

import pytest
from coverage import Coverage

from tests.mutation.mutants import MODULES, Mutant, sample_mutants

ROOT = Path(__file__).resolve().parents[2]
SUITES = ("tests/agents", "tests/trust/test_policy.py")
MIN_KILLED_PERCENT = 90
_UNIT_TESTS = "not integration and not slow and not journey"
# A unit test takes about a second, so only an endless loop reaches its timeout.
_OPTIONS = ("-m", _UNIT_TESTS, "--timeout=30", "-qq", "--tb=short")
_RUN_TIMEOUT_S = 1_800


class Trace(NamedTuple):
    """The CPU seconds of a test, and the lines that it runs in each module."""

    cpu_s: float
    lines: dict[str, set[int]]


class Judge:
    """A pytest plugin that replaces the run of the collected tests by one for each mutant."""

    def __init__(self, mutants: Iterable[Mutant], count: int) -> None:
        self.counts = Counter[str]()
        self._mutants = mutants
        self._count = count
        self._items: dict[str, pytest.Item] = {}
        self._failure = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            errors = re.findall(r"(?m)^E +(.{1,100})", report.longreprtext)
            self._failure = " ".join([report.nodeid, *(f"({error})" for error in errors[:1])])

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self._items = {item.nodeid: item for item in session.items}
        print(f"Running {len(self._items)} tests without a mutant.", flush=True)
        traces = None if session.testsfailed else _call_in_fork(self._trace_tests)
        if not isinstance(traces, dict):
            pytest.exit(f"the tests fail without a mutant; make `make test` pass first: {traces}")
        equivalent = _load_equivalent_mutants()
        for mutant in self._mutants:
            place = mutant.place
            if (place.path, place.function, mutant.new) in equivalent:
                verdict, reason = "equivalent", "see equivalent.toml"
            else:
                verdict, reason = self._judge(mutant, _select_tests(mutant, traces))
            self.counts[verdict] += 1
            print(f"{verdict:10} {place.path}:{place.line} {place.function}: {reason}", flush=True)
            if verdict == "survived":
                print(f"    - {mutant.old}\n    + {mutant.new}", flush=True)
            if self.counts["killed"] + self.counts["survived"] == self._count:
                break
        return True

    def _trace_tests(self) -> dict[str, Trace] | str:
        """Return the trace of each test, or the id of one that fails."""
        paths = [str(ROOT / path) for path in MODULES]
        coverage = Coverage(data_file=None, config_file=False, include=paths)
        with coverage.collect():
            times_s = self._run_tests(list(self._items), coverage.switch_context)
        if self._failure:
            return self._failure
        traces = {test_id: Trace(cpu_s, {}) for test_id, cpu_s in times_s.items()}
        for path in MODULES:
            for line, test_ids in coverage.get_data().contexts_by_lineno(str(ROOT / path)).items():
                for test_id in filter(None, test_ids):
                    traces[test_id].lines.setdefault(path, set()).add(line)
        return traces

    def _run_tests(
        self, test_ids: Sequence[str], announce: Callable[[str], object] = str
    ) -> dict[str, float]:
        """Run tests until one fails, and return the CPU seconds of each."""
        times_s = {}
        items = [self._items[test_id] for test_id in test_ids]
        items[0].config.pluginmanager.unregister(name="terminalreporter")
        for item, next_item in zip(items, [*items[1:], None], strict=True):
            announce(item.nodeid)
            started_s = time.process_time()
            item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
            times_s[item.nodeid] = time.process_time() - started_s
            if self._failure:
                break
        return times_s

    def _judge(self, mutant: Mutant, test_ids: Sequence[str]) -> tuple[str, str]:
        """Return `killed`, `survived` or `invalid`, and the reason."""
        try:
            with warnings.catch_warnings(action="error"):  # As pytest does, for `x is "text"`.
                code = compile(mutant.source, ROOT / mutant.place.path, "exec", dont_inherit=True)
        except SyntaxError:
            return "invalid", "it cannot be compiled"
        if not test_ids:
            return "survived", "no test runs this line"
        if mutant.place.function:
            failure = _call_in_fork(partial(self._try_function, mutant, code, test_ids))
        elif (failure := _try_module(mutant, test_ids)) is ImportError:
            return "invalid", "it cannot be imported"
        if not isinstance(failure, str):
            return "survived", "the tests could not be run"
        return ("killed", failure) if failure else ("survived", f"{len(test_ids)} tests pass")

    def _try_function(self, mutant: Mutant, module: CodeType, test_ids: Sequence[str]) -> str:
        """Replace the mutated function in this process, and return a test that fails, or ""."""
        [code] = _find_code(module, mutant.place.function, mutant.place.line)
        location = _locate(code)
        gc.unfreeze()
        [function] = (
            each
            for each in gc.get_objects()
            if type(each) is FunctionType and _locate(each.__code__) == location
        )
        gc.freeze()
        function.__code__ = code
        self._run_tests(test_ids)
        return self._failure


def _locate(code: CodeType) -> tuple[str, str, int]:
    return code.co_filename, code.co_qualname, code.co_firstlineno


def _find_code(parent: CodeType, name: str, line: int) -> list[CodeType]:
    """Return the last function or method of a name that begins before a line."""
    matches = []
    for code in parent.co_consts:
        if isinstance(code, CodeType) and code.co_firstlineno <= line:
            matches += [code] if code.co_name == name else _find_code(code, name, line)
    return matches[-1:]


def _select_tests(mutant: Mutant, traces: dict[str, Trace]) -> list[str]:
    """Return the tests that can notice a mutant, first cheap ones that run rare lines near it."""
    place = mutant.place
    lines = {test_id: trace.lines.get(place.path, set()) for test_id, trace in traces.items()}
    counts = Counter(line for numbers in lines.values() for line in numbers)
    weights = {line: 1 / count / (1 + abs(line - place.line)) for line, count in counts.items()}
    costs = {
        test_id: traces[test_id].cpu_s / sum(weights[line] for line in numbers)
        for test_id, numbers in lines.items()
        # A constant or a default value is evaluated on import, before any test.
        if place.line in numbers or (numbers and not place.function)
    }
    return sorted(costs, key=costs.__getitem__)


def _call_in_fork(function: Callable[[], object]) -> Any:
    """Return the result of a function in a child process, or None if that dies or hangs."""
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)

    def call() -> None:
        # A fork runs no exit handlers, so its parent removes its files.
        os.environ["TMPDIR"] = os.environ["PYTEST_DEBUG_TEMPROOT"] = tempfile.tempdir = folder
        writer.send(function())

    with tempfile.TemporaryDirectory() as folder, reader:
        with writer:
            child = context.Process(target=call)
            child.start()
        try:
            with suppress(EOFError):
                return reader.recv() if reader.poll(_RUN_TIMEOUT_S) else None
            return None
        finally:
            child.kill()
            child.join()


def _try_module(mutant: Mutant, test_ids: Sequence[str]) -> str | type[ImportError] | None:
    """Run tests in a new interpreter. Return one that fails, "" if all pass, or else None."""
    file = ROOT / mutant.place.path
    original = file.read_text(encoding="utf-8")
    run = partial(subprocess.run, cwd=ROOT, capture_output=True, text=True)
    _write_module(file, mutant.source)
    try:
        process = run([sys.executable, "-m", "pytest", "-x", *_OPTIONS, *test_ids])
        if process.returncode == pytest.ExitCode.OK:
            return ""
        module = mutant.place.path.removesuffix(".py").replace("/", ".")
        if run([sys.executable, "-c", f"import {module}"]).returncode:
            return ImportError
    finally:
        _write_module(file, original)
    failure = re.search(r"(?m)^(?:FAILED|ERROR) (\S+::\S+)", process.stdout)
    return failure[1] if failure and process.returncode == pytest.ExitCode.TESTS_FAILED else None


def _write_module(file: Path, source: str) -> None:
    file.write_text(source, encoding="utf-8")
    # Python would trust the old bytecode if the size and the second of the change are the same.
    for bytecode in file.parent.glob(f"__pycache__/{file.stem}.*"):
        bytecode.unlink()


def _load_equivalent_mutants() -> set[tuple[str, str, str]]:
    """Return the module, the function and the mutated line of each mutant that changes nothing."""
    entries = tomllib.loads(Path(__file__).with_name("equivalent.toml").read_text(encoding="utf-8"))
    return {
        (entry["module"], entry["function"], entry["line"])
        for entry in entries.get("mutant", [])
        if entry["reason"]
    }


def main() -> int:
    """Judge a sample, print the survivors and the rate, and return 1 if that is too low."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutation")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=100, help="mutants that change behaviour")
    parser.add_argument("modules", nargs="*", default=MODULES, help="some of the usual modules")
    options = parser.parse_args()
    if options.count < 1 or not {*options.modules} <= {*MODULES}:
        parser.error(f"give a positive count, and modules from: {', '.join(MODULES)}")
    if (ROOT / ".git").exists():
        parser.error("this would change the working tree; run `make mutants`")
    os.environ["HYPOTHESIS_PROFILE"] = "ci"  # Its examples are the same in every run.
    judge = Judge(sample_mutants(ROOT, options.seed, tuple(options.modules)), options.count)
    if pytest.main([*_OPTIONS, *SUITES], plugins=[judge]) != pytest.ExitCode.OK:
        return 2
    counts = judge.counts
    total = counts["killed"] + counts["survived"]
    print(
        f"Seed {options.seed}: {counts['killed']} of {total} mutants were killed"
        f" ({counts['killed'] / total:.0%}; at least {MIN_KILLED_PERCENT}% must be)."
        f" Not counted: {counts['equivalent']} equivalent, {counts['invalid']} invalid."
    )
    return int(counts["killed"] * 100 < MIN_KILLED_PERCENT * total)


if __name__ == "__main__":
    sys.exit(main())
