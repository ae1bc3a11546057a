"""Convert the PDF file or the spreadsheet on standard input to text. Arguments extend `sys.path`.

The sandbox does not show the installation, so this file imports nothing from it. It prints `READY`
before it reads any input, so that no file can make the sandbox seem broken. Each line is printed at
once, so that the start of a file survives a kill. Remarks are in square brackets.

calamine gives the values of every kind of workbook. Number formats and hidden rows come from a
second reader for each kind, and a remark says so if that fails or does not exist.
"""

from __future__ import annotations

import datetime
import io
import logging
import re
import struct
import sys
import warnings
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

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
_ODS_TABLE = "{urn:oasis:names:tc:opendocument:xmlns:table:1.0}"
_ODS_TYPE = "{urn:oasis:names:tc:opendocument:xmlns:office:1.0}value-type"
_MAX_COLUMNS = 1 << 14
_NO_LAYOUT = (
    "[The sheet's formats cannot be read from here on: numbers lack their currencies and leading"
    " zeros, and hidden rows are not marked.]"
)


class _Layout(NamedTuple):
    """The appearance of the rows from `first` to `last`. Rows count from 1, and columns from 0."""

    first: int
    last: int
    is_hidden: bool
    hidden_columns: list[int]
    formats: dict[int, str]  # Excel's number formats, by column.
    texts: dict[int, str]  # The texts of the numbers, if the file has those instead.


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
    list_layouts = _open_layouts(content)
    for index, metadata in enumerate(sheets):
        hidden = "" if metadata.visible == calamine.SheetVisibleEnum.Visible else ", hidden"
        label = f"Sheet {index + 1} of {len(sheets)} ({_format_cell(metadata.name)}{hidden})"
        try:
            sheet = workbook.get_sheet_by_index(index)
            yield from _convert_sheet(sheet, label, _guard_layouts(list_layouts, metadata.name))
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


def _open_layouts(content: bytes) -> Callable[[str], Iterator[_Layout]]:
    """Return a function that lists the layouts of a sheet, given its name. That may raise."""
    if not content.startswith(b"PK"):
        return partial(_list_xls_layouts, cache(partial(_open_xls, content)))
    if b"META-INF/manifest.xml" in content:
        return partial(_list_ods_layouts, content)
    return partial(_list_xlsx_layouts, cache(partial(_open_xlsx, content)))


def _guard_layouts(
    list_layouts: Callable[[str], Iterator[_Layout]], name: str
) -> Iterator[_Layout | None]:
    """Yield a sheet's layouts, and then None if the rest cannot be read."""
    from xlrd.biffh import XLRDError
    from xlrd.compdoc import CompDocError

    errors = (CompDocError, EOFError, OSError, SyntaxError, XLRDError, struct.error, zlib.error)
    try:
        yield from list_layouts(name)
    except (*errors, zipfile.BadZipFile, *_DATA_ERRORS):  # Invalid XML is a `SyntaxError`.
        yield None


def _open_xlsx(content: bytes) -> Any:
    # openpyxl would load numpy, whose threads the limits forbid.
    sys.modules["numpy"] = None  # type: ignore[assignment]
    import openpyxl
    from openpyxl.styles.numbers import BUILTIN_FORMATS

    # The library's copy of the accounting format lacks its semicolons.
    BUILTIN_FORMATS[44] = BUILTIN_FORMATS[42].replace("##0", "##0.00")
    return openpyxl.load_workbook(io.BytesIO(content), read_only=True, keep_links=False)


def _list_xlsx_layouts(open_workbook: Callable[[], Any], name: str) -> Iterator[_Layout]:
    sheet = open_workbook()[name]
    from openpyxl.cell.read_only import ReadOnlyCell
    from openpyxl.worksheet._reader import WorkSheetParser

    # Only this parser gives hidden rows without loading the whole sheet.
    parser = WorkSheetParser(sheet._get_source(), sheet._shared_strings, data_only=True)
    hidden_columns = None
    for number, cells in parser.parse():
        if hidden_columns is None:  # The columns precede the first row.
            hidden_columns = [
                index
                for column in parser.column_dimensions.values()
                if column.get("hidden") in ("1", "true")
                for index in range(int(column["min"]) - 1, min(int(column["max"]), _MAX_COLUMNS))
            ]
        is_hidden = parser.row_dimensions.pop(str(number), {}).get("hidden") in ("1", "true")
        formats = {
            cell["column"] - 1: ReadOnlyCell(sheet, **cell).number_format
            for cell in cells
            if cell["style_id"] and cell["value"] is not None
        }
        yield _Layout(number, number, is_hidden, hidden_columns, formats, {})


def _open_xls(content: bytes) -> Any:
    import xlrd

    return xlrd.open_workbook(file_contents=content, formatting_info=True, logfile=io.StringIO())


def _list_xls_layouts(open_workbook: Callable[[], Any], name: str) -> Iterator[_Layout]:
    book = open_workbook()
    sheet = book.sheet_by_name(name)
    hidden_columns = [index for index, column in sheet.colinfo_map.items() if column.hidden]
    for index in range(sheet.nrows):
        is_hidden = index in sheet.rowinfo_map and bool(sheet.rowinfo_map[index].hidden)
        formats = {
            column: book.format_map[book.xf_list[cell.xf_index].format_key].format_str or "General"
            for column, cell in enumerate(sheet.row(index))
        }
        yield _Layout(index + 1, index + 1, is_hidden, hidden_columns, formats, {})


def _list_ods_layouts(content: bytes, name: str) -> Iterator[_Layout]:
    """Yield the layouts of an ods file, which stores the text of each cell beside its value."""
    from xml.etree.ElementTree import Element, iterparse

    def count(element: Element, kind: str) -> int:
        return int(element.get(f"{_ODS_TABLE}number-{kind}-repeated", 1))

    is_wanted, last, column_count = False, 0, 0
    hidden_columns: list[int] = []
    source = zipfile.Path(io.BytesIO(content), "content.xml").open("rb")
    for event, element in iterparse(source, ("start", "end")):
        tag = element.tag.removeprefix(_ODS_TABLE)
        is_hidden = element.get(f"{_ODS_TABLE}visibility", "visible") != "visible"
        if tag == "table":
            if is_wanted:
                return
            is_wanted = element.get(f"{_ODS_TABLE}name") == name
        elif is_wanted and (event, tag) == ("end", "table-column"):
            start, column_count = column_count, column_count + count(element, "columns")
            hidden_columns += range(start, min(column_count, _MAX_COLUMNS)) if is_hidden else ()
        elif is_wanted and (event, tag) == ("end", "table-row"):
            texts: dict[int, str] = {}
            end = 0
            for cell in element:
                start, end = end, min(end + count(cell, "columns"), _MAX_COLUMNS)
                if cell.get(_ODS_TYPE) in ("currency", "float", "percentage"):
                    for paragraph in cell.findall("{*}p"):
                        texts |= dict.fromkeys(range(start, end), "".join(paragraph.itertext()))
            first, last = last + 1, last + count(element, "rows")
            yield _Layout(first, last, is_hidden, hidden_columns, {}, texts)
        if (event, tag) == ("end", "table-row"):
            element.clear()


def _convert_sheet(
    sheet: CalamineSheet, label: str, layouts: Iterator[_Layout | None]
) -> Iterator[str]:
    if sheet.start is None or sheet.end is None:
        yield f"[{label} is empty.]"
        return
    yield f"[{label} ends in row {sheet.end[0] + 1}. Each line starts with its row's number.]"
    indent = "\t" * (sheet.start[1] + 1)  # The first cell after the number is in column A.
    plain = _Layout(sys.maxsize, sys.maxsize, False, [], {}, {})
    upcoming = next(layouts, plain)
    used_columns = {*range(sheet.start[1], sheet.end[1] + 1)}
    if upcoming and (hidden := sorted(used_columns.intersection(upcoming.hidden_columns))):
        yield f"[Hidden columns: {', '.join(map(_name_column, hidden))}.]"
    rows: Iterator[list[Any]] = sheet.iter_rows(preserve_errors=True)
    for number, row in enumerate(rows, 1):
        if row.count("") == len(row):
            continue
        while upcoming and upcoming.last < number:
            upcoming = next(layouts, plain)
        if upcoming is None:
            upcoming = plain
            yield _NO_LAYOUT
        layout = upcoming if upcoming.first <= number else plain
        cells = (
            _show_cell(value, layout, index) for index, value in enumerate(row, sheet.start[1])
        )
        line = "\t".join(cells).rstrip("\t")
        yield f"{number}{' [hidden]' * layout.is_hidden}{indent}{line}"


def _name_column(index: int) -> str:
    return (_name_column(index // 26 - 1) if index >= 26 else "") + chr(ord("A") + index % 26)


def _show_cell(value: object, layout: _Layout, column: int) -> str:
    """Return a cell as its user sees it. A date stays in ISO 8601, which no reader can mistake."""
    if column in layout.texts:
        return _format_cell(layout.texts[column])
    code = layout.formats.get(column, "General")
    is_number = type(value) in (int, float, datetime.timedelta)
    is_formatted = is_number or (type(value) is str and value and "@" in code)
    if not is_formatted or code.lower() in ("general", "@"):
        return _format_cell(value)
    from xlfmt import format_value

    number = value / datetime.timedelta(days=1) if isinstance(value, datetime.timedelta) else value
    try:
        return " ".join(format_value(number, code).split())  # The padding only aligns columns.
    except _DATA_ERRORS:
        return _format_cell(f"{_format_cell(value)} [in the format {code}]")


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
    warnings.simplefilter("ignore")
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
