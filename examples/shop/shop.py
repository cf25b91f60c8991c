"""A small shop: unique e-mail addresses, carts, a checkout transaction, an order history, an index and a change listener."""

import json
import os
import queue
import secrets
import threading

import hansa

# Each run has its own keys, so that you can run the program again.
RUN = secrets.token_hex(4)
PRICES = {"tea": 5, "teapot": 30}


class Declined(Exception):
    """The shop cannot accept an order."""


def register(client: hansa.Client, email: str, name: str) -> None:
    """A compare-and-set has only one winner, even if two regions try at the same time."""
    try:
        client.cas("shop-emails", f"{RUN}/{email}", name, if_absent=True)
        print(f"{email} is registered to {name}")
    except hansa.ConflictError as error:
        owner = error.current.value if error.current else None
        print(f"{email} is taken by {owner.decode() if owner else 'another customer'}")


def check_out(session: hansa.Session, customer: str, date: str) -> None:
    """Takes the stock, charges the account and writes the order, or does none of these."""
    # The session reads the customer's own writes, whichever region serves the request.
    cart = [item.decode() for item in session.members("shop-carts", customer)]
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
            session.cas("shop-orders", order.key, shipped, sort=order.sort, if_etag=order.etag)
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
                session.add("shop-carts", ada, item)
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
