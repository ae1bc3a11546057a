"""Run the commands in the documentation and compare their output with the pages.

With `--write`, update the pages to show the actual output. If no page is named, `--write` also
regenerates the reference; that is what `make reference` runs.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from tests.docs import reference
from tests.docs.pages import list_pages
from tests.docs.runner import run_page


def main() -> int:
    """Check or update the pages, and return 1 if a check finds a problem."""
    parser = argparse.ArgumentParser(prog="python -m tests.docs", description=__doc__)
    parser.add_argument("pages", nargs="*", type=Path, help="the pages to run (default: all)")
    parser.add_argument("--write", action="store_true", help="update the output in the pages")
    args = parser.parse_args()
    if args.write and not args.pages:
        reference.write_pages()
    has_problems = False
    for page in [page.resolve() for page in args.pages] or list_pages():
        for problem in run_page(page, write=args.write):
            print(problem, end="\n\n", flush=True)
            has_problems = True
    return int(has_problems and not args.write)


if __name__ == "__main__":
    raise SystemExit(main())
