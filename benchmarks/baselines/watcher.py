"""A simple script that watches a Maildir with inotify and stores each message in SQLite.

Run it as `python -m benchmarks.baselines.watcher MAILDIR DATABASE`. It does not verify or
acknowledge messages, and it misses those that arrive while it is not running.
"""

from __future__ import annotations

import os
import queue
import sqlite3
import sys


def main(maildir: str, database: str) -> None:
    """Store incoming messages until the process is killed."""
    from watchdog.events import FileCreatedEvent, FileMovedEvent, FileSystemEventHandler
    from watchdog.observers import Observer

    events: queue.SimpleQueue[None] = queue.SimpleQueue()

    class Handler(FileSystemEventHandler):
        def on_any_event(self, event: object) -> None:
            events.put(None)

    new_folder = os.path.join(maildir, "new")
    db = sqlite3.connect(database, isolation_level=None)
    db.execute("PRAGMA journal_mode = WAL")
    db.execute("PRAGMA synchronous = NORMAL")  # This matches our durability at the measured point.
    db.execute("CREATE TABLE message (id TEXT PRIMARY KEY, data BLOB)")
    observer = Observer()
    observer.schedule(Handler(), new_folder, event_filter=[FileCreatedEvent, FileMovedEvent])
    observer.start()
    print("ready", flush=True)
    while True:
        events.get()
        for name in sorted(os.listdir(new_folder)):
            with open(os.path.join(new_folder, name), "rb") as file:
                data = file.read()
            db.execute("INSERT OR IGNORE INTO message VALUES (?, ?)", (name, data))
            # After a rename, watchdog would wait 0.5 s for the matching move event.
            os.remove(os.path.join(new_folder, name))


if __name__ == "__main__":
    main(*sys.argv[1:])
