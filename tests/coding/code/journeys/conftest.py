"""The machines of the journeys."""

from tests.journeys.conftest import laptop, server

__all__ = ["laptop", "server"]
