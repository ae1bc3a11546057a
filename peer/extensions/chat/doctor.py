"""Check for `peer doctor` whether notifications can be sent. Nothing is sent here."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.extensions.chat.delivery import SendError
from peer.extensions.chat.settings import NOTIFY
from peer.extensions.chat.targets import load_target, name_targets
from peer.kernel.base.config.settings import load_settings
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import Identity
from peer.service.findings import Findings, finding_critical, finding_ok, finding_warn
from soma_protocol.errors import SomaError


def check_notifications(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Report unusable targets and unsent notifications of the given peers and their directories."""
    for folder, identity in identities:
        try:
            with closing(open_home_in(folder)) as home:
                failures = home.problems.list_open("notification")
            settings = load_settings(folder, os.environ)
        except SomaError:
            continue  # The checks of the home and the settings report this.
        check = f"{identity.name}: notifications"
        for url, name in name_targets(settings[NOTIFY].urls).items():
            try:
                load_target(url)
            except SendError as error:
                remedy = f"fix this, then run `peer config test-notification --as {identity.name}`"
                yield finding_critical(check, f"{name} of notify.urls is unusable: {error}", remedy)
            else:
                if all(problem.subject != name for problem in failures):
                    yield finding_ok(check, f"{name} has a valid URL")
        for problem in failures:
            yield finding_warn(check, str(problem.text), problem.remedy)
