"""Check for `peer doctor` whether notifications can be sent. Nothing is sent here."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.core.config.settings import load_settings
from peer.health.doctor.findings import Findings, finding_bad, finding_ok, finding_warn
from peer.integrations.notifications.delivery import NOTICE_PREFIX, SendError
from peer.integrations.notifications.targets import load_target, name_targets
from peer.storage import open_home_in
from peer.storage.paths import Identity
from soma_protocol.errors import SomaError


def check_notifications(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Report unusable targets and unsent notifications of the given peers and their directories."""
    for folder, identity in identities:
        try:
            with closing(open_home_in(folder)) as home:
                notices = home.notices.list_open()
            settings = load_settings(folder, os.environ)
        except SomaError:
            continue  # The checks of the home and the settings report this.
        check = f"{identity.name}: notifications"
        failures = {
            notice.key: notice for notice in notices if notice.key.startswith(NOTICE_PREFIX)
        }
        for url, name in name_targets(settings.notify.urls).items():
            try:
                load_target(url)
            except SendError as error:
                remedy = f"fix this, then run `peer notify --as {identity.name}`"
                yield finding_bad(check, f"{name} of notify.urls is unusable: {error}", remedy)
            else:
                if f"{NOTICE_PREFIX}{name}" not in failures:
                    yield finding_ok(check, f"{name} has a valid URL")
        for notice in failures.values():
            yield finding_warn(check, notice.text, notice.fix)
