"""A small shop: unique e-mail addresses, carts, limited stock, an order history and a change listener."""

import os
import queue
import secrets
import threading

import hansa

# Each run has its own keys, so that you can run the program again.
RUN = secrets.token_hex(4)


def register(client: hansa.Client, email: str, name: str) -> None:
    """A compare-and-set has only one winner, even if two regions try at the same time."""
    try:
        client.cas("shop-emails", f"{RUN}/{email}", name, if_absent=True)
        print(f"{email} is registered to {name}")
    except hansa.ConflictError as error:
        owner = error.current.value if error.current else None
        print(f"{email} is taken by {owner.decode() if owner else 'another customer'}")


def take_from_stock(session: hansa.Session, item: str) -> bool:
    """A quota never goes below zero, so the last item is sold only once."""
    try:
        session.increment("shop-stock", f"{RUN}/{item}", -1)
    except hansa.InvalidError as error:
        if error.reason != "BELOW_ZERO":
            raise
        print(f"{item} is sold out")
        return False
    return True


def check_out(session: hansa.Session, customer: str, date: str) -> None:
    """The session reads the customer's own writes, whichever region serves the request."""
    cart = [item.decode() for item in session.members("shop-carts", customer)]
    sold = [item for item in cart if take_from_stock(session, item)]
    # The sort key orders a customer's rows by date. The random part keeps two orders of one day apart.
    session.put("shop-orders", customer, ", ".join(sold), sort=f"{date}/{secrets.token_hex(8)}")
    session.clear("shop-carts", customer)


def describe(order: hansa.Row) -> str:
    date = order.sort.decode().partition("/")[0]
    return f"{date}: {(order.value or b'').decode()}"


def listen(orders: hansa.Changes, mails: queue.Queue[str]) -> None:
    """Runs until the stream is closed. A service would use a named consumer, whose position survives a restart."""
    for page in orders:
        for order in page.changes:
            mails.put(f"mail: thank you for your order of {describe(order)}")


def main(client: hansa.Client) -> None:
    register(client, "ada@example.com", "Ada")
    register(client, "ada@example.com", "Eve")

    ada, session = f"{RUN}/ada", client.session()
    session.increment("shop-stock", f"{RUN}/tea", 100)
    session.increment("shop-stock", f"{RUN}/teapot", 1)

    mails: queue.Queue[str] = queue.Queue()
    with client.changes("shop-orders", ada, retry=True) as orders:
        threading.Thread(target=listen, args=(orders, mails), daemon=True).start()
        for date, items in (
            ("2026-02-14", ["tea", "teapot"]),
            ("2026-04-01", ["tea", "teapot"]),
            ("2026-06-30", ["tea"]),
        ):
            for item in items:
                session.add("shop-carts", ada, item)
            check_out(session, ada, date)
            print(mails.get(timeout=60))

    print("items left in the cart:", session.members("shop-carts", ada).count())
    print("the last two orders:")
    for order in session.query("shop-orders", ada, descending=True, limit=2):
        print(" ", describe(order))
    print("orders from March to May:", session.query("shop-orders", ada, gte="2026-03", lt="2026-06").count())


if __name__ == "__main__":
    with hansa.Client(os.environ.get("HANSA_URL", "http://127.0.0.1:7101"), timeout=30) as connected:
        main(connected)
