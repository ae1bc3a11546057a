"""Minimal PDF files and spreadsheets."""

from __future__ import annotations

import io
import string
import zipfile
import zlib
from collections.abc import Mapping

_SCHEMAS = "http://schemas.openxmlformats.org"


def build_pdf(*pages: str | bytes) -> bytes:
    """Return a PDF file. A page is its text, or the compressed commands that draw it."""
    kids = b" ".join(b"%d 0 R" % (4 + 2 * index) for index in range(len(pages)))
    objects = [
        b"<< /Type /Catalog /Pages 2 0 R >>",
        b"<< /Type /Pages /Kids [%b] /Count %d >>" % (kids, len(pages)),
        b"<< /Type /Font /Subtype /Type1 /BaseFont /Helvetica >>",
    ]
    for page in pages:
        data = page if isinstance(page, bytes) else zlib.compress(draw_text(page))
        objects += [
            b"<< /Type /Page /Parent 2 0 R /MediaBox [0 0 595 842] /Contents %d 0 R"
            b" /Resources << /Font << /F 3 0 R >> >> >>" % (len(objects) + 2),
            b"<< /Filter /FlateDecode /Length %d >>\nstream\n%b\nendstream" % (len(data), data),
        ]
    content, table = b"%PDF-1.4\n", b"0000000000 65535 f \n"
    for number, body in enumerate(objects, 1):
        table += b"%010d 00000 n \n" % len(content)
        content += b"%d 0 obj\n%b\nendobj\n" % (number, body)
    count = len(objects) + 1
    trailer = b"trailer\n<< /Root 1 0 R /Size %d >>\nstartxref\n%d\n" % (count, len(content))
    return b"%bxref\n0 %d\n%b%b%%%%EOF\n" % (content, count, table, trailer)


def draw_text(text: str) -> bytes:
    """Return the commands that show a text on a page."""
    return f"BT /F 12 Tf 50 800 Td ({text}) Tj ET\n".encode()


def build_xlsx(cells: dict[str, str | float]) -> bytes:
    """Return a workbook with one sheet, given its cells by name. A text with `=` is a formula."""
    rows: dict[str, str] = {}
    for name, value in cells.items():
        if not isinstance(value, str):
            cell = f'<c r="{name}"><v>{value}</v></c>'
        elif value.startswith("="):
            cell = f'<c r="{name}"><f>{value[1:]}</f><v/></c>'
        else:
            cell = f'<c r="{name}" t="inlineStr"><is><t>{value}</t></is></c>'
        number = name.lstrip(string.ascii_uppercase)
        rows[number] = rows.get(number, "") + cell
    data = "".join(f'<row r="{number}">{row}</row>' for number, row in rows.items())
    relation = f"{_SCHEMAS}/officeDocument/2006/relationships"
    links = '<Relationships><Relationship Id="r1" Type="{}" Target="{}"/></Relationships>'
    main = f'xmlns="{_SCHEMAS}/spreadsheetml/2006/main"'
    kind = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet.main+xml"
    return pack_files(
        {
            "[Content_Types].xml": f'<Types><Override PartName="/xl/workbook.xml"'
            f' ContentType="{kind}"/></Types>',
            "_rels/.rels": links.format(f"{relation}/officeDocument", "xl/workbook.xml"),
            "xl/_rels/workbook.xml.rels": links.format(f"{relation}/worksheet", "worksheets/1.xml"),
            "xl/workbook.xml": f'<workbook {main} xmlns:r="{relation}"><sheets>'
            '<sheet name="Ledger" sheetId="1" r:id="r1"/></sheets></workbook>',
            "xl/worksheets/1.xml": f"<worksheet {main}><sheetData>{data}</sheetData></worksheet>",
        }
    )


def pack_files(files: Mapping[str, str | bytes]) -> bytes:
    """Return a zip archive."""
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return output.getvalue()
