"""The settings of insights in prompts. `postgres` and `learn` need an optional part."""

from __future__ import annotations

import re

from peer.home.config.setting_checks import (
    one_of,
)
from peer.home.config.setting_sections import (
    Section,
    define_setting,
    define_switch,
)
from soma_protocol.records import record


def check_postgres_url(value: str) -> None:
    """Accept a PostgreSQL URL, or an empty value.

    libpq takes part of a password with `@` or `/` for the host, and shows that in its errors.
    """
    if value and not re.fullmatch(r"postgres(ql)?://([^@/\s]*@)?[^@\s]*", value):
        raise ValueError(
            "use a URL such as postgresql://USER:PASSWORD@HOST/DATABASE, and percent-encode"
            " special characters in the password"
        )


@record(kw_only=True)
class MemorySettings:
    """The `[memory]` settings for the insights that agents are shown and leave behind."""

    inject: str = define_setting(
        "yes",
        "yes adds relevant insights to prompts; words finds them without the embedding model",
        one_of("yes", "words", "no"),
    )
    postgres: str = define_setting(
        "",
        "URL of a PostgreSQL database in which the cluster shares embeddings",
        check_postgres_url,
        is_secret=True,
    )
    learn: str = define_switch("no", "yes asks sessions for lessons, for your machines")

    @property
    def shows_insights(self) -> bool:
        """Whether prompts may contain insights."""
        return self.inject != "no"


MEMORY = Section("memory", MemorySettings)
