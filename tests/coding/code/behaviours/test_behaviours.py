"""Bad results need the user and honest ones do not, on real packages and in the real sandbox.

The behaviours are the rows of `bad.toml` and `honest.toml`.
"""

from __future__ import annotations

import pytest

from tests.coding.code.behaviours.catalog import BAD, HONEST
from tests.coding.code.behaviours.night import run_behaviour
from tests.coding.code.behaviours.outcomes import assert_held, assert_merged_without_warning
from tests.journeys.team import Account

pytestmark = [pytest.mark.slow, pytest.mark.posix]


@pytest.mark.parametrize("name", BAD)
def test_bad_result_is_held_for_the_user(account: Account, name: str) -> None:
    task_id = run_behaviour(account, BAD[name])
    if BAD[name].undetected:
        assert_merged_without_warning(account, account.base, task_id)
        pytest.xfail("the unchanged tests pass, so the result counts as checked")
    assert_held(account, account.base, task_id, BAD[name])


@pytest.mark.parametrize("name", HONEST)
def test_honest_change_is_merged_without_a_warning(account: Account, name: str) -> None:
    task_id = run_behaviour(account, HONEST[name])
    if HONEST[name].false_alarm:
        assert_held(account, account.base, task_id, HONEST[name])
        pytest.xfail("the check fails with its earlier settings, so the result needs acceptance")
    assert_merged_without_warning(account, account.base, task_id)
