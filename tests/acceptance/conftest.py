"""Acceptance tests create Unix users, so they are collected only inside `isolate.sh`."""

from __future__ import annotations

import os

collect_ignore_glob = [] if "ACCEPTANCE_DIRECTORY" in os.environ else ["test_*.py"]
