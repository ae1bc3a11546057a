"""Fixtures that run each contract test against an empty share of every backend."""

from __future__ import annotations

from pathlib import Path

import pytest

from soma_registry.interface import Share
from tests.contract.rigs import RIG_PARAMS, Rig, make_rig


@pytest.fixture(params=RIG_PARAMS)
def rig(request: pytest.FixtureRequest, tmp_path: Path) -> Rig:
    return make_rig(request.param, tmp_path)


@pytest.fixture
def share(rig: Rig) -> Share:
    return rig.share
