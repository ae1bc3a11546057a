"""Convert the PDF file or the spreadsheet on standard input to text. Arguments extend `sys.path`.

The sandbox does not show the installation, so this file imports nothing from it. It prints `READY`
before it reads any input, so that no file can make the sandbox seem broken. Each line is printed at
once, so that the start of a file survives a kill. Remarks are in square brackets.
"""

from __future__ import annotations

import datetime
import io
import logging
import re
import sys
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pypdf import PdfReader
    from python_calamine import CalamineSheet

READY = b"ready\n"
MAX_MEMORY_BYTES = 1 << 30
MAX_CPU_S = 60  # It ends a parser whose supervisor has died.
# The exit codes.
ENCRYPTED = 10
BROKEN = 11
NO_TEXT = 13
NO_MEMORY = 14
NO_LIBRARY = 15
CLOSED_WORKBOOK = 16
# Damaged data causes these in the libraries. Any other error ends the conversion.
_DATA_ERRORS = (
    *(ArithmeticError, AssertionError, AttributeError, LookupError),
    *(MemoryError, RuntimeError, TypeError, ValueError),
)
WORKBOOK_SIGNATURES = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_MAX_SEARCHED_BYTES = 20 << 20
_FORMULA_WITHOUT_RESULT = rb'<c (?![^<>]*t="str")[^<>]*><f[^<>]*>[^<]*</f>(<v ?/>|<v></v>)?</c>'


def is_pdf(content: bytes | bytearray) -> bool:
    """Return whether some bytes are a PDF file, which may start with junk."""
    return b"%PDF-" in content[:1024] and not content.startswith(WORKBOOK_SIGNATURES)


def _convert_pdf(content: bytes) -> Iterator[str]:
    import pypdf

    reader = pypdf.PdfReader(io.BytesIO(content))
    if reader.is_encrypted and not reader.decrypt(""):  # Many files only forbid printing.
        sys.exit(ENCRYPTED)
    errors = (pypdf.errors.PyPdfError, *_DATA_ERRORS)
    count = len(reader.pages)
    has_text, is_damaged = False, not count
    for index in range(count):
        label = f"Page {index + 1} of {count}"
        try:
            text = reader.pages[index].extract_text().strip()
        except errors:
            is_damaged = True
            yield f"[{label} is omitted, because it is damaged or too large.]"
            continue
        has_text = has_text or bool(text)
        yield f"[{label}]\n{text}" if text else f"[{label} has no text. It may be a scan.]"
    for line in _list_form_values(reader, errors):
        has_text = True
        yield line
    if not has_text:
        sys.exit(BROKEN if is_damaged else NO_TEXT)
    with suppress(*errors):
        if embedded_count := len(reader.attachments):
            yield f"[Embedded files are omitted: {embedded_count}.]"


def _list_form_values(reader: PdfReader, errors: tuple[type[Exception], ...]) -> Iterator[str]:
    """Yield the entries of a form, which are not part of its pages' text."""
    try:
        for name, field in (reader.get_fields() or {}).items():
            if (value := field.value) and isinstance(value, str | list):
                yield f"[Form field] {name}: {value}"
    except errors:
        yield "[Form fields are omitted, because they are damaged.]"


def _convert_workbook(content: bytes) -> Iterator[str]:
    import python_calamine as calamine

    try:
        workbook = calamine.CalamineWorkbook.from_filelike(io.BytesIO(content))
    except calamine.PasswordError:
        sys.exit(ENCRYPTED)
    except calamine.CalamineError:
        # Without a file's name, the library reports each failure as an unknown format.
        sys.exit(
            ENCRYPTED if "EncryptedPackage".encode("utf-16-le") in content else CLOSED_WORKBOOK
        )
    sheets = workbook.sheets_metadata
    omitted_count = 0
    for index, metadata in enumerate(sheets):
        hidden = "" if metadata.visible == calamine.SheetVisibleEnum.Visible else ", hidden"
        label = f"Sheet {index + 1} of {len(sheets)} ({_format_cell(metadata.name)}{hidden})"
        try:
            yield from _convert_sheet(workbook.get_sheet_by_index(index), label)
        except calamine.CalamineError, OSError:
            omitted_count += 1
            yield f"[{label} is omitted, because it is damaged, too large or no table.]"
    if omitted_count == len(sheets):
        sys.exit(BROKEN)
    if _lacks_formula_results(content):
        yield "[Some formulas have never been calculated, so their cells seem empty.]"


def _lacks_formula_results(content: bytes) -> bool:
    """Return whether an xlsx file has formulas without results, as libraries write them."""
    with (
        suppress(zipfile.BadZipFile, zlib.error, *_DATA_ERRORS),
        zipfile.ZipFile(io.BytesIO(content)) as archive,
    ):
        for name in archive.namelist():
            if name.startswith("xl/worksheets/"):
                with archive.open(name) as file:
                    if re.search(_FORMULA_WITHOUT_RESULT, file.read(_MAX_SEARCHED_BYTES)):
                        return True
    return False


def _convert_sheet(sheet: CalamineSheet, label: str) -> Iterator[str]:
    if sheet.start is None or sheet.end is None:
        yield f"[{label} is empty.]"
        return
    yield f"[{label} ends in row {sheet.end[0] + 1}. Each line starts with its row's number.]"
    indent = "\t" * (sheet.start[1] + 1)  # The first cell after the number is in column A.
    rows: Iterator[list[Any]] = sheet.iter_rows(preserve_errors=True)
    for number, row in enumerate(rows, 1):
        if row.count("") < len(row):
            line = "\t".join(map(_format_cell, row)).rstrip("\t")
            yield f"{number}{indent}{line}"


def _format_cell(value: object) -> str:
    if isinstance(value, float):
        # Spreadsheet programs show 15 digits, but a longer whole number is usually an id.
        return f"{value:.18g}" if value.is_integer() else f"{value:.15g}"
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    return re.sub(r"[\t\r\n]+", " ", str(value))


def _limit_resources() -> None:
    if sys.platform != "win32":
        import resource

        for kind, limit in (
            (resource.RLIMIT_AS, MAX_MEMORY_BYTES),
            (resource.RLIMIT_CPU, MAX_CPU_S),
            (resource.RLIMIT_CORE, 0),
            (resource.RLIMIT_FSIZE, 0),
            (resource.RLIMIT_NPROC, 0),
        ):
            with suppress(OSError, ValueError):  # The supervisor watches time and memory too.
                resource.setrlimit(kind, (limit, limit))


def main() -> None:
    """Print the text of the standard input, or exit with one of the codes above."""
    sys.path += sys.argv[1:]
    logging.disable()
    _limit_resources()
    output = sys.stdout.buffer
    output.write(READY)
    output.flush()
    try:
        content = sys.stdin.buffer.read()
        for line in _convert_pdf(content) if is_pdf(content) else _convert_workbook(content):
            output.write(f"{_CONTROL_CHARACTERS.sub(' ', line)}\n".encode(errors="replace"))
            output.flush()
    except MemoryError:
        sys.exit(NO_MEMORY)
    except ImportError:
        sys.exit(NO_LIBRARY)


if __name__ == "__main__":
    main()
