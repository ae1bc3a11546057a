"""The text of PDF files and spreadsheets, and the confinement of their parser."""

from __future__ import annotations

import io
import socket
import sys
import zipfile
import zlib
from pathlib import Path

import openpyxl
import pypdf
import pytest
import xlwt

from peer import Turn
from peer.agents import documents
from peer.agents.connections.secrets import save_secret
from peer.agents.runner import launcher
from peer.engines.sandbox import launch
from peer.platform import document_parser as parser
from peer.platform.programs import find_program
from soma_protocol.errors import SomaError, UsageError
from tests.support.agent_machines import create_laptop
from tests.support.documents import build_pdf, build_xlsx, draw_text, pack_files

pytestmark = [pytest.mark.integration, pytest.mark.posix]


def extract(content: bytes, *, needs_sandbox: bool = False) -> list[str]:
    return documents.extract_text([content], needs_sandbox=needs_sandbox).split("\n")


def encrypt(content: bytes, password: str) -> bytes:
    writer = pypdf.PdfWriter(clone_from=io.BytesIO(content))
    writer.encrypt(password, "owner", algorithm="AES-128")
    writer.write(output := io.BytesIO())
    return output.getvalue()


def test_pdf_has_a_remark_for_each_page_even_if_that_is_a_scan_or_a_bomb() -> None:
    """FILES-5."""
    lines = extract(build_pdf("Invoice\x1b1042", "", zlib.compress(bytes(80 << 20), 1), "95 EUR"))
    assert [line if line[0] != "[" else "" for line in lines[:6]] == [
        *("", "Invoice 1042", "", "", "", "95 EUR")
    ]
    assert "1042" in extract(encrypt(build_pdf("1042"), ""))


def test_cells_keep_their_rows_and_columns_and_a_missing_result_is_marked() -> None:
    """FILES-5."""
    cells: dict[str, str | float] = {"B2": "a\nb", "C2": 0.1 + 0.2, "C4": 4111111111111111}
    lines = extract(build_xlsx(cells))
    assert lines[1:3] == ["2\t\ta b\t0.3", "4\t\t\t4111111111111111"]
    assert len(extract(build_xlsx(cells | {"C5": "=C2*2"}))) == len(lines) + 1


FORMATTED = [
    (1067, "00000", "01067"),
    (40, "0 [$€-407]", "40 €"),
    (40, "[$£-809]0", "£40"),
    (-1234.5, '"$"#,##0.00_);\\("$"#,##0.00\\)', "($1,234.50)"),
    (0.125, "0.0%", "12.5%"),
    (1.5, "[h]:mm", "36:00"),
    (46000, "dd/mm/yyyy", "2025-12-09"),
]


def build_formatted_xlsx() -> bytes:
    book = openpyxl.Workbook()
    sheet = book.create_sheet("Orders")
    for column, (value, code, _) in enumerate(FORMATTED, 2):
        sheet.cell(2, column, value).number_format = code
    sheet["B4"] = "old"
    sheet.row_dimensions[4].hidden = sheet.column_dimensions["C"].hidden = True
    book.save(output := io.BytesIO())
    return output.getvalue()


def build_formatted_xls() -> bytes:
    book = xlwt.Workbook()
    book.add_sheet("Empty")
    sheet = book.add_sheet("Orders")
    for column, (value, code, _) in enumerate(FORMATTED, 1):
        sheet.write(1, column, value, xlwt.easyxf(num_format_str=code))
    sheet.write(3, 1, "old")
    sheet.row(3).hidden = sheet.col(2).hidden = True
    book.save(output := io.BytesIO())
    return output.getvalue()


def build_formatted_ods() -> bytes:
    cell = '<table:table-cell office:value-type="{}" {}><text:p>{}</text:p></table:table-cell>'
    cells = "".join(
        cell.format("float", f'office:value="{value}"', shown) for value, _, shown in FORMATTED
    )
    row = "<table:table-row {}><table:table-cell/>{}</table:table-row>"
    rows = [("", ""), ("", cells), ("", "")]
    rows += [('table:visibility="filter"', cell.format("string", "", "old"))]
    namespaces = " ".join(
        f'xmlns:{name}="urn:oasis:names:tc:opendocument:xmlns:{name}:1.0"'
        for name in ("office", "table", "text")
    )
    content = (
        f'<office:document-content {namespaces}><table:table table:name="Orders">'
        '<table:table-column table:number-columns-repeated="2"/>'
        '<table:table-column table:visibility="collapse"/>'
        f"{''.join(row.format(*each) for each in rows)}</table:table></office:document-content>"
    )
    kind = "application/vnd.oasis.opendocument.spreadsheet"
    return pack_files({"mimetype": kind, "META-INF/manifest.xml": "<a/>", "content.xml": content})


@pytest.mark.parametrize("build", [build_formatted_xlsx, build_formatted_xls, build_formatted_ods])
def test_cells_read_as_their_user_sees_them_and_hidden_ones_are_marked(build) -> None:
    """FILES-5."""
    shown = "\t".join(shown for *_, shown in FORMATTED)
    lines = [line for line in extract(build()) if line != documents._UNCONFINED]
    assert lines[-3:] == ["[Hidden columns: C.]", f"2\t\t{shown}", "4 [hidden]\t\told"]


def test_unreadable_formats_leave_the_values_and_a_remark() -> None:
    """FILES-5."""
    with zipfile.ZipFile(io.BytesIO(build_formatted_xlsx())) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    lines = extract(pack_files(files | {"[Content_Types].xml": b"<Types/>"}))
    assert "formats cannot be read" in lines[2]
    assert lines[3].startswith("2\t\t1067\t40\t")


@pytest.mark.parametrize(
    ("content", "code"),
    [
        (build_pdf(""), parser.NO_TEXT),
        (encrypt(build_pdf("1042"), "secret"), parser.ENCRYPTED),
        (build_pdf("1042").replace(b"[4 0 R]", b"[2 0 R]"), parser.BROKEN),
        (build_xlsx({"A1": 1})[:-30], parser.CLOSED_WORKBOOK),
        (build_xlsx({"A1": 1, "XFD1048576": 1}), parser.BROKEN),
    ],
    ids=["scan", "password", "loop", "cut", "huge"],
)
def test_file_that_yields_no_text_is_an_error_with_its_reason(content: bytes, code: int) -> None:
    """FILES-4, FILES-5."""
    with pytest.raises(SomaError) as caught:
        extract(content)
    assert documents._FAILURES[code][0] in str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_text_is_read_in_any_encoding_and_a_guess_has_a_remark(encoding: str) -> None:
    """FILES-6."""
    lines = extract("Name;Amount\r\nMüller;40 €\r\n".encode(encoding))
    assert lines[:2] == ["Name;Amount", "Müller;40 €"]
    assert ["guessed as cp1252" in line for line in lines[2:]] == [True] * (encoding == "cp1252")


def test_binary_or_empty_file_is_an_error_but_a_stray_null_character_is_not() -> None:
    """FILES-5."""
    assert extract("Name;Amount\nMüller\0;40".encode()) == ["Name;Amount", "Müller;40"]
    with pytest.raises(SomaError, match="is empty"):
        extract(b"")
    with pytest.raises(SomaError, match="neither text"):
        extract(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR")


def test_text_beyond_a_limit_is_omitted_with_a_remark(monkeypatch: pytest.MonkeyPatch) -> None:
    """FILES-4, FILES-5."""
    monkeypatch.setattr(documents, "MAX_TEXT_BYTES", 200)
    lines = extract(build_xlsx({f"A{row}": 123456 for row in range(1, 100)}))
    assert {line.split("\t")[1] for line in lines if line[0] != "["} == {"123456"}
    assert lines[-1][0] == "["
    monkeypatch.setattr(documents, "TIMEOUT_S", 0)
    with pytest.raises(SomaError):
        extract(build_pdf(zlib.compress(draw_text("x") * 500_000)))


@pytest.mark.skipif(sys.platform != "linux", reason="Elsewhere, memory is only sampled.")
def test_decompression_bomb_ends_at_the_limit_on_memory(tmp_path: Path, monkeypatch) -> None:
    """FILES-4."""
    source = Path(parser.__file__).read_text()
    (tmp_path / "parser.py").write_text(source.replace("= 1 << 30", "= 96 << 20"))
    monkeypatch.setattr(parser, "__file__", str(tmp_path / "parser.py"))
    assert "1\t95" in extract(build_xlsx({"A1": 95}))
    with pytest.raises(SomaError):
        extract(build_xlsx({"A1": "x" * (40 << 20)}))


@pytest.mark.skipif(not find_program("bwrap"), reason="It needs bubblewrap.")
def test_hijacked_parser_reaches_no_file_variable_or_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FILES-4."""
    monkeypatch.setenv("PRIVATE", "1")
    (tmp_path / "key").touch()
    with socket.create_server(("127.0.0.1", 0)) as server:
        (tmp_path / "parser.py").write_text(
            "import os, socket\nprint('ready')\n"
            f"print(os.path.exists('{tmp_path}/key'), 'PRIVATE' in os.environ,"
            f" socket.socket().connect_ex({server.getsockname()}) == 0)"
        )
        monkeypatch.setattr(parser, "__file__", str(tmp_path / "parser.py"))
        assert extract(b"%PDF-", needs_sandbox=True) == ["False False False"]


def test_without_a_sandbox_only_an_unconfined_agent_reads_and_gets_a_notice(monkeypatch) -> None:
    """FILES-4."""
    broken = launch.Launch([sys.executable, "-c", "exit(1)"], "/", {})
    monkeypatch.setattr(documents, "launch_isolated", lambda *_: broken)
    assert extract(build_pdf("1042"))[1:] == ["1042", documents._UNCONFINED]
    with pytest.raises(SomaError):
        extract(build_pdf("1042"), needs_sandbox=True)


def test_engine_reads_a_write_folder_but_no_private_file(make_team, tmp_path: Path) -> None:
    """FILES-4."""
    invoice = tmp_path / "invoice.pdf"
    accounts = tmp_path / "accounts"
    accounts.mkdir()
    for path in (invoice, accounts / "invoice.pdf"):
        path.write_bytes(build_pdf("1042"))

    def book(turn: Turn) -> str:
        text = turn.read_document(accounts / "invoice.pdf")
        with pytest.raises(UsageError):
            turn.read_document(invoice)
        return text

    team = make_team(books=book)
    team.configure("books", engines=("claude",), is_unconfined=True, write_folders=(str(accounts),))
    team.api().send("books", "Book it.", kind="question")
    team.run(2)
    assert any("1042" in text for _, text in team.read_inbox())


def test_text_has_no_stored_secret(make_team, tmp_path: Path) -> None:
    """CALL-43: Masking cannot find a secret in the escapes of a file."""
    (tmp_path / "account.pdf").write_bytes(build_pdf("1042 \\155ade-up-7Qm2Vx"))
    texts = []
    team = make_team(books=lambda turn: texts.append(turn.read_document(tmp_path / "account.pdf")))
    save_secret(team["books"], "KEY", "made-up-7Qm2Vx")
    team.api().send("books", "Book it.", kind="question")
    team.run(2)
    assert "1042 [secret]" in texts[0]


def test_command_prints_the_rows_with_their_tabs(tmp_path: Path, monkeypatch) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    (laptop.base / "ledger.xlsx").write_bytes(build_xlsx({"B1": 95}))
    assert "\n1\t\t95\n" in laptop("agent", "read", "ledger.xlsx").stdout
    laptop("agent", "read", "missing.pdf", code=2)


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_message_from_a_file_and_reply_of_a_command_arrive_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str
) -> None:
    """FILES-6."""
    start_turn = launcher.start_turn
    laptop = create_laptop(tmp_path, monkeypatch)
    monkeypatch.setattr(launcher, "start_turn", start_turn)
    (directory := laptop.base / "clerk").mkdir()
    (directory / "a.txt").write_bytes("Müller\r\n40 €\r\n".encode(encoding))
    laptop("agent", "add", "clerk", str(directory), "--run", "cat >seen; cat a.txt", "--yes")
    sent = laptop(
        "send", "clerk", "--file", str(directory / "a.txt"), "--wait", "answer", "--timeout", "40"
    )
    assert "Müller" in (directory / "seen").read_text()
    assert "Müller" in sent.stdout
    assert "40 €" in sent.stdout
    assert ("guessed" in sent.stdout) == ("guessed" in sent.stderr) == (encoding == "cp1252")
