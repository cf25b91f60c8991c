"""Disconnects a region of `hansa demo` while Ada is shopping there, and continues her visit in another region."""

import subprocess

import shop

import hansa

ADA = f"{shop.RUN}/ada"


def admin(action: str) -> None:
    print(f"-- {action} us-east")
    command = ["hansa", "admin", action, "us-east", "--admin", "http://127.0.0.1:7100"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def try_to_order(session: hansa.Session) -> None:
    try:
        shop.check_out(session, ADA, "2026-08-01")
    except shop.Declined as why:
        print("no order:", why)
    else:
        session.clear("shop-carts", ADA)
        print("ordered", shop.describe(next(iter(session.query("shop-orders", ADA)))))


def main(us_east: hansa.Client, eu_central: hansa.Client) -> None:
    shop.prepare(us_east)
    delivery = us_east.transact().put("shop-accounts", ADA, "50")
    for item in shop.PRICES:
        delivery.add("shop-stock", f"{shop.RUN}/{item}", 10)
    delivery.commit()

    admin("cut")
    try:
        session = us_east.session()
        for item in ("tea", "teapot"):
            shop.add_to_cart(session, ADA, item)
        shop.show_cart(session, ADA)

        print("-- Ada moves to eu-central")
        # A web shop would pass the token in a cookie.
        session = eu_central.session(session.token_text())
        shop.show_cart(session, ADA)
        for item in ("tea", "cup"):
            shop.add_to_cart(session, ADA, item)
        shop.show_cart(session, ADA)
        try_to_order(session)
    finally:
        admin("heal")

    while shop.read_cart(session, ADA) is None:
        pass  # Each attempt waits until its timeout.
    shop.show_cart(session, ADA)
    try_to_order(session)
    shop.show_cart(session, ADA)
    print("balance:", int(session.get("shop-accounts", ADA).value or 0))


if __name__ == "__main__":
    # The timeout is also the time that Ada waits for the notice.
    with (
        hansa.Client("http://127.0.0.1:7101", timeout=30) as first,
        hansa.Client("http://127.0.0.1:7102", timeout=3) as second,
    ):
        main(first, second)
