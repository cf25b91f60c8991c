"""A small shop: unique e-mail addresses, carts, a checkout transaction, an order history, an index and a change listener."""

import json
import os
import queue
import secrets
import threading
import time
from datetime import timedelta

import hansa

# Each run has its own keys, so that you can run the program again.
RUN = secrets.token_hex(4)
PRICES = {"cup": 8, "tea": 5, "teapot": 30}
CART_NOTICE = "notice: your latest changes may be missing from this cart, but you can continue shopping"
KEYSPACES = [
    hansa.KeyspaceSpec("shop-emails", "register", mixing="strong_only"),
    hansa.KeyspaceSpec("shop-carts", "set", ttl=timedelta(days=7), default_level="eventual"),
    hansa.KeyspaceSpec("shop-stock", "register", mixing="strong_only"),
    hansa.KeyspaceSpec("shop-accounts", "register", mixing="strong_only"),
    hansa.KeyspaceSpec("shop-orders", "register", mixing="strong_only"),
]


class Declined(Exception):
    """The shop cannot accept an order."""


def prepare(client: hansa.Client) -> None:
    """Creates the keyspaces and the index, unless they exist."""
    client.create_keyspaces(KEYSPACES)
    match = [hansa.IndexField("/shop", "string"), hansa.IndexField("/status", "string")]
    client.create_index("shop-orders", "by-status", match=match, order=[hansa.IndexField("sort", "string")])
    while not any(it.name == "by-status" and it.ready for it in client.list_indexes("shop-orders")):
        time.sleep(0.1)


def register(client: hansa.Client, email: str, name: str) -> None:
    """A compare-and-set has only one winner, even if two regions try at the same time."""
    try:
        client.cas("shop-emails", f"{RUN}/{email}", name, if_absent=True)
        print(f"{email} is registered to {name}")
    except hansa.ConflictError as error:
        owner = error.current.value if error.current else None
        print(f"{email} is taken by {owner.decode() if owner else 'another customer'}")


def add_to_cart(session: hansa.Session, customer: str, item: str) -> None:
    """An add does not depend on earlier writes, so it need not wait for them. The session's token still covers it."""
    try:
        session.add("shop-carts", customer, item, level="eventual")
    except hansa.CorruptError as error:
        # A session gets this error once, at any level, if a region may have lost its writes.
        if error.reason != "SESSION_LOST":
            raise
        print(CART_NOTICE)
        session.add("shop-carts", customer, item, level="eventual")


def read_cart(session: hansa.Session, customer: str) -> list[str] | None:
    """Returns the cart with all of the customer's own changes, or None if some of them may be missing."""
    try:
        return [item.decode() for item in session.members("shop-carts", customer)]
    except hansa.HansaError as error:
        # The node reports SESSION_UNAVAILABLE just before the timeout. If that reply is late, the call times out.
        if error.reason in ("SESSION_UNAVAILABLE", "DEADLINE_EXCEEDED", "SESSION_LOST"):
            return None
        raise


def show_cart(session: hansa.Session, customer: str) -> None:
    cart = read_cart(session, customer)
    if cart is None:
        print(CART_NOTICE)
        # The session keeps its token, so a later read detects when the cart is complete again.
        cart = [item.decode() for item in session.members("shop-carts", customer, level="eventual")]
    print("cart:", ", ".join(cart) or "empty")


def check_out(session: hansa.Session, customer: str, date: str) -> None:
    """Takes the stock, charges the account and writes the order, or does none of these."""
    cart = read_cart(session, customer)
    if cart is None:
        # An incomplete cart could omit an item, or contain one that the customer has removed or already ordered.
        raise Declined("we cannot confirm your cart right now, so please try again later")
    # The sort key orders a customer's rows by date. The random part keeps two orders of one day apart.
    order = f"{date}/{secrets.token_hex(8)}"

    def place_order(tx: hansa.Transaction) -> None:
        # An earlier call with an unknown outcome may have placed the order.
        if tx.get("shop-orders", customer, sort=order) is not None:
            return
        for item in cart:
            left = int(tx.get("shop-stock", f"{RUN}/{item}") or 0)
            if left < 1:
                raise Declined(f"{item} is sold out")
            tx.put("shop-stock", f"{RUN}/{item}", str(left - 1))
        balance = int(tx.get("shop-accounts", customer) or 0) - sum(PRICES[item] for item in cart)
        if balance < 0:
            raise Declined("the balance is too low")
        tx.put("shop-accounts", customer, str(balance))
        tx.put("shop-orders", customer, json.dumps({"shop": RUN, "status": "open", "items": cart}), sort=order)

    try:
        session.transaction(place_order)
    except hansa.IndeterminateError:
        session.transaction(place_order)


def ship_oldest(session: hansa.Session) -> None:
    """The index finds the open orders of all customers, oldest first."""
    for order in session.query_index("shop-orders", "by-status", [RUN, "open"], level="strong"):
        shipped = json.dumps(json.loads(order.value or b"{}") | {"status": "shipped"})
        try:
            session.cas("shop-orders", order.key, shipped, sort=order.sort, if_etag=order.etag, keep_ttl=True)
        except hansa.ConflictError:
            # Another worker has taken this order.
            continue
        print("shipped", describe(order))
        return


def describe(order: hansa.Row) -> str:
    date = order.sort.decode().partition("/")[0]
    return f"{date}: {', '.join(json.loads(order.value or b'{}')['items'])}"


def listen(orders: hansa.Changes, mails: queue.Queue[str]) -> None:
    """Runs until the stream is closed. A service would use a named consumer, whose position survives a restart."""
    for page in orders:
        for order in page.changes:
            mails.put(f"mail: thank you for your order of {describe(order)}")


def main(client: hansa.Client) -> None:
    prepare(client)
    register(client, "ada@example.com", "Ada")
    register(client, "ada@example.com", "Eve")

    ada, session = f"{RUN}/ada", client.session()
    delivery = session.transact().add("shop-stock", f"{RUN}/tea", 100).add("shop-stock", f"{RUN}/teapot", 1)
    delivery.commit()
    session.put("shop-accounts", ada, "48", level="strong")

    mails: queue.Queue[str] = queue.Queue()
    with client.changes("shop-orders", ada, retry=True) as orders:
        threading.Thread(target=listen, args=(orders, mails), daemon=True).start()
        for date, items in (
            ("2026-02-14", ["tea", "teapot"]),
            ("2026-03-20", ["tea", "teapot"]),
            ("2026-04-01", ["tea"]),
            ("2026-06-30", ["tea"]),
            ("2026-07-15", ["tea"]),
        ):
            for item in items:
                add_to_cart(session, ada, item)
            try:
                check_out(session, ada, date)
                print(mails.get(timeout=60))
            except Declined as why:
                print(f"no order on {date}: {why}")
            session.clear("shop-carts", ada)

    snapshot = session.transact().read("shop-stock", f"{RUN}/tea").read("shop-accounts", ada).commit()
    print(f"tea in stock: {int(snapshot.row(0).value or 0)}, balance: {int(snapshot.row(1).value or 0)}")
    print("items left in the cart:", session.members("shop-carts", ada).count())
    print("the last two orders:")
    for order in session.query("shop-orders", ada, descending=True, limit=2):
        print(" ", describe(order))
    print("orders from March to May:", session.query("shop-orders", ada, gte="2026-03", lt="2026-06").count())

    ship_oldest(session)
    print("open orders:")
    for order in session.query_index("shop-orders", "by-status", [RUN, "open"]):
        print(" ", describe(order))


if __name__ == "__main__":
    with hansa.Client(os.environ.get("HANSA_URL", "http://127.0.0.1:7101"), timeout=30) as connected:
        main(connected)
