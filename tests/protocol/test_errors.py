"""The exception hierarchy and its exit codes."""

from __future__ import annotations

import pickle

import pytest

from soma_protocol import errors


@pytest.mark.parametrize(
    ("kind", "exit_code"),
    [
        (errors.UsageError, 2),
        (errors.NotFoundError, 3),
        (errors.TimedOutError, 4),
        (errors.ShareError, 5),
        (errors.ShareUnavailableError, 5),
        (errors.ShareFullError, 5),
        (errors.ShareDeniedError, 5),
        (errors.WrongShareError, 5),
        (errors.MissingError, 5),
        (errors.OversizedError, 5),
        (errors.SpecialFileError, 5),
        (errors.HumanNeededError, 6),
        (errors.HomeError, 1),
    ],
)
def test_each_error_class_has_its_expected_exit_code(
    kind: type[errors.SomaError], exit_code: int
) -> None:
    error = kind("the folder is empty: mount it and try again")
    assert error.exit_code == exit_code
    assert isinstance(error, errors.SomaError)
    assert isinstance(error, errors.ShareError) == (exit_code == 5)
    assert str(error) == "the folder is empty: mount it and try again"


def test_rule_error_shows_rule_id_and_survives_pickling() -> None:
    """Simulation workers send these errors to the parent process."""
    error = errors.RuleError("PAGE-3", "seq is 0")
    assert str(error) == "PAGE-3: seq is 0"
    restored = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own bytes
    assert (restored.rule, restored.reason, restored.exit_code) == ("PAGE-3", "seq is 0", 1)
    assert not isinstance(error, ValueError)


def test_error_keeps_problem_and_remedy_apart_when_both_contain_semicolons() -> None:
    original = errors.HomeError("cannot write a; b", "free up space; no data is lost")
    for error in (original, pickle.loads(pickle.dumps(original))):  # noqa: S301
        assert error.problem == "cannot write a; b"
        assert error.remedy == "free up space; no data is lost"
        assert str(error) == "cannot write a; b; free up space; no data is lost"


def test_error_without_remedy_shows_only_the_problem() -> None:
    error = errors.UsageError("unknown option")
    assert (str(error), error.remedy) == ("unknown option", "")


def test_shared_folder_error_gives_reason_without_path_even_if_path_contains_a_colon() -> None:
    error = errors.SpecialFileError("not a regular file", "remove it", path="peers/a: b")
    assert str(error) == "peers/a: b: not a regular file; remove it"
    assert error.problem == "peers/a: b: not a regular file"
    assert error.reason == "not a regular file; remove it"
