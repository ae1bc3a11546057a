"""Add up the shop's payments in Stripe. It only reads, and calls no model."""

import csv
import json
import re
from collections import Counter
from datetime import date, datetime, time, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlencode

from peer import CallError, Turn

DAY = timedelta(days=1)
MAX_PAGES = 100  # Of 100 entries each.
# Stripe counts in hundredths, except in these currencies.
WHOLE_UNITS = "bif clp djf gnf jpy kmf krw mga pyg rwf ugx vnd vuv xaf xof xpf".split()
THOUSANDTHS = "bhd jod kwd omr tnd".split()
# Customers write names and descriptions, and a spreadsheet would run one that looks like a formula.
# If it splits at semicolons or tabs, a cell can start inside a text, and loses its first quotes.
FORMULA_START = r"""(^|[;\t\r\n])(?=[\s"]*[-+=@\uff1d\uff0b\uff0d\uff20])"""


def turn(turn: Turn) -> str:
    """Answer each message with the payments of a period, and send the morning report."""
    today = turn.now.astimezone().date()
    reader = turn.briefing.reader
    requests = [each for each in turn.messages if each.sender == reader and each.to != "all"]
    for request in requests:
        try:
            send_payments(turn, request, today)
        except (CallError, ValueError) as error:
            turn.reply(request, f"No figures: {error}")
    if not any(cause.routine == "report" for cause in turn.briefing.causes):
        # With UNKNOWN, a question to the whole team goes to another agent.
        return "NO_REPLY" if requests else "UNKNOWN"
    try:
        return build_report(turn, today)
    except (CallError, ValueError) as error:
        return f"No figures: {error}"


def build_report(turn, today):
    """Return the disputes that need the owner, and the totals of yesterday and of the week."""
    yesterday = today - DAY
    lines = []
    for dispute in fetch(turn, "disputes", today - 90 * DAY, today):
        if dispute["status"] in ("needs_response", "warning_needs_response"):
            due = dispute["evidence_details"]["due_by"]
            deadline = f" by {datetime.fromtimestamp(due):%d %b %H:%M}" if due else ""
            lines.append(f"DISPUTE over {add_up([dispute])}: respond in Stripe{deadline}.")
    week = fetch(turn, "charges", today - 7 * DAY, yesterday)
    charges = [each for each in week if date.fromtimestamp(each["created"]) == yesterday]
    lines.append(f"{yesterday:%A, %d %B}")
    lines += summarize(charges, fetch(turn, "refunds", yesterday, yesterday))
    lines.append(f"Sales in 7 days: {format_sales(week)}")
    return "\n".join(lines)


def send_payments(turn, request, today):
    """Reply with the totals and a spreadsheet, for the dates in a request or else for 30 days."""
    days = [date.fromisoformat(text) for text in re.findall(r"\d{4}-\d\d-\d\d", request.text)]
    first, last = (min(days), max(days)) if days else (today - 29 * DAY, today)
    charges = fetch(turn, "charges", first, last)
    lines = [f"{first} to {last}", *summarize(charges, fetch(turn, "refunds", first, last))]
    if not days:
        lines.append("This script understands only dates in that form. Ask clerk anything else.")
    with TemporaryDirectory() as folder:
        path = Path(folder, "payments.csv")
        with path.open("w", newline="", encoding="utf-8-sig") as file:
            header = "charge date status currency amount received refunded name email description"
            csv.writer(file).writerows([header.split(), *map(build_row, charges)])
        turn.reply(request, "\n".join(lines), attachments=[path])


def build_row(charge):
    """Return the cells of one payment."""
    buyer, currency = charge["billing_details"], charge["currency"]
    amounts = (charge["amount"], charge["amount_captured"], charge["amount_refunded"])
    texts = (buyer["name"], buyer["email"] or charge["receipt_email"], charge["description"])
    return [
        *(charge["id"], date.fromtimestamp(charge["created"]), charge["status"], currency.upper()),
        *(format_amount(amount, currency) for amount in amounts),
        *(re.sub(FORMULA_START, r"\1'", text or "") for text in texts),
    ]


def fetch(turn, kind, first, last):
    """Return all entries of one of Stripe's lists, from the first to the last local day."""
    start, end = (int(datetime.combine(day, time()).timestamp()) for day in (first, last + DAY))
    query = {"created[gte]": start, "created[lt]": end, "limit": 100}
    entries = []
    for _ in range(MAX_PAGES):
        page = json.loads(turn.call("stripe", "GET", f"/{kind}?{urlencode(query)}"))
        entries += page["data"]
        if not page["has_more"]:
            return entries
        query["starting_after"] = entries[-1]["id"]
    raise ValueError(f"there are over {len(entries):,} {kind}; ask for a shorter period")


def summarize(charges, refunds):
    """Return the lines for one period. Sales are before refunds and fees."""
    refunds = [each for each in refunds if each["status"] not in ("failed", "canceled")]
    lines = [f"Sales: {format_sales(charges)}", f"Refunds: {add_up(refunds)} ({len(refunds)})"]
    for status in ("pending", "failed"):
        if matches := [each for each in charges if each["status"] == status]:
            lines.append(f"{status.capitalize()} payments: {add_up(matches)} ({len(matches)})")
    return lines


def format_sales(charges):
    """Return the sum and the number of the payments that were collected."""
    paid = [each for each in charges if each["status"] == "succeeded" and each["amount_captured"]]
    return f"{add_up(paid, 'amount_captured')} ({len(paid)})"


def add_up(entries, field="amount"):
    """Return the sum for each currency."""
    totals = Counter()
    for entry in entries:
        totals[entry["currency"]] += entry[field]
    sums = (f"{format_amount(totals[code], code)} {code.upper()}" for code in sorted(totals))
    return " + ".join(sums) or "none"


def format_amount(amount, currency):
    """Convert an amount from its currency's smallest unit."""
    if currency in WHOLE_UNITS:
        return str(amount)
    return f"{amount / 1000:.3f}" if currency in THOUSANDTHS else f"{amount / 100:.2f}"
