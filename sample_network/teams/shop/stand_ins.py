"""A made-up Stripe account and a scripted clerk, for trials. The real team does not use them."""

import json
import re
from urllib.parse import parse_qsl, urlsplit

CREATED = 1_767_614_400  # Noon of a simulation's first day.
DAY_S = 86_400
REFUND_DAYS = 30
CHARGES = [
    {
        "id": f"ch_{order}",
        "created": CREATED - age_days * DAY_S,
        "status": "succeeded",
        "currency": "eur",
        "amount": amount,
        "amount_captured": amount,
        "amount_refunded": 0,
        "disputed": False,
        "description": f"Order {order}",
        "receipt_email": None,
        "billing_details": {"name": None, "email": f"customer{order}@example.org"},
    }
    for order, amount, age_days in (
        (1043, 1800, 0),
        (1042, 2450, 0),
        (1041, 5900, 0),
        (1007, 3200, 75),
    )
]
LISTS = {"charges": CHARGES, "refunds": [], "disputes": []}


def stripe(call):
    """Return the status and the body of the reply to a call."""
    url = urlsplit(call.path)
    kind, _, entry_id = url.path[1:].partition("/")
    if (call.method, url.path) == ("POST", "/refunds"):
        return add_refund(dict(parse_qsl(call.data)))
    if call.method == "GET" and kind in LISTS:
        if not entry_id:
            return 200, build_page(LISTS[kind], dict(parse_qsl(url.query)))
        for entry in LISTS[kind]:
            if entry["id"] == entry_id:
                return 200, entry
    return 404, {"error": {"message": "The stand-in has no such entry."}}


def build_page(entries, query):
    """Return one page of a list."""
    start, end = float(query.get("created[gte]", 0)), float(query.get("created[lt]", "inf"))
    entries = [each for each in entries if start <= each["created"] < end]
    if "charge" in query:
        entries = [each for each in entries if each["charge"] == query["charge"]]
    if "starting_after" in query:
        entries = entries[[each["id"] for each in entries].index(query["starting_after"]) + 1 :]
    limit = int(query.get("limit", 10))
    return {"data": entries[:limit], "has_more": len(entries) > limit}


def add_refund(form):
    """Refund a payment, up to its remainder. The refund gets the payment's date."""
    for charge in CHARGES:
        remainder = charge["amount_captured"] - charge["amount_refunded"]
        amount = int(form.get("amount", remainder))
        if charge["id"] == form.get("charge") and 0 < amount <= remainder:
            charge["amount_refunded"] += amount
            refund = {key: charge[key] for key in ("created", "currency", "status")}
            refund.update(id=f"re_{len(LISTS['refunds']) + 1}", charge=charge["id"], amount=amount)
            LISTS["refunds"].insert(0, refund)
            return 200, refund
    return 400, {"error": {"message": "No such payment has that much left to refund."}}


def clerk(turn):
    """Refund the order that a question names unless it is too old, in place of the model."""
    request = (turn.open_questions or turn.messages)[0].text.lower()
    for charge in json.loads(turn.call("stripe", "GET", "/charges?limit=10"))["data"]:
        if charge["description"].lower() in request:
            if turn.now.timestamp() - charge["created"] > REFUND_DAYS * DAY_S:
                return f"{charge['description']} is over {REFUND_DAYS} days old. Refund it anyway?"
            euros = re.search(r"(\d+) euros", request)
            form = (
                f"charge={charge['id']}&amount={int(euros[1]) * 100 if euros else charge['amount']}"
            )
            refund = json.loads(turn.call("stripe", "POST", "/refunds", data=form))
            return f"{charge['description']} is refunded ({refund['id']})."
    return "There is no such order."
