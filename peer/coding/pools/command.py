"""Read the inputs of `peer run --token-file`, and run the pool worker."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Callable

from peer.coding.pools.worker.foreground import PoolWorker, PoolWorkerOptions
from peer.home.config.settings import parse_settings_text
from peer.home.config.toml_source import read_source
from peer.home.validation import parse_duration_ms
from peer.interfaces.cli.prompts import read_secret_file
from peer.platform.system import list_stop_signals
from peer.service.daemon.supervisor import DaemonSpec, EventFields
from peer.trust.governance.ticket_codes import extract_code


def read_worker_options(
    token: str, token_file: str | None, config: str | None, idle_time: str | None
) -> PoolWorkerOptions:
    """Validate the command's options. `token_file` takes precedence over `token`.

    Raises:
        UsageError: A file is unreadable, or the settings or the time are invalid.
    """
    if token_file is not None:
        token = read_secret_file(token_file)
    settings = ""
    if config is not None:
        settings = read_source(config)
        parse_settings_text(config, settings)
    paths = [path for path in (token_file, config) if path and os.path.isfile(path)]
    idle_ms = None if idle_time is None else _parse_idle_ms(idle_time)
    return PoolWorkerOptions(
        extract_code(token), settings, tuple(map(os.path.abspath, paths)), idle_ms
    )


def _parse_idle_ms(text: str) -> int:
    if re.fullmatch(r"[1-9][0-9]{0,5}s", text):
        return int(text[:-1]) * 1000
    return parse_duration_ms(text, "--exit-when-idle")


def run_pool_worker(
    options: PoolWorkerOptions, on_event: Callable[[DaemonSpec, EventFields], None]
) -> None:
    """Call `PoolWorker.run`, and stop the worker on any termination signal."""
    worker = PoolWorker(options, on_event)
    handlers = {
        number: signal.signal(number, lambda *_: worker.stop())
        for number in list_stop_signals()
        if signal.getsignal(number) is not signal.SIG_IGN  # nohup ignores SIGHUP.
    }
    try:
        worker.run()
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
