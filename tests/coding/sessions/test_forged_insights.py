"""A session is not told what a bridge has forged."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.forgeries import make_lab_with_forgeries


@pytest.mark.integration
def test_session_start_omits_an_insight_with_a_forged_author(tmp_path: Path) -> None:
    lab, *_ = make_lab_with_forgeries(tmp_path)
    assert "setup.sh" not in lab("hook", "SessionStart", "--as", "reader", stdin="{}").stdout
