"""Tests of the shop. Each test gets empty keyspaces in a private database."""

import pytest
import shop

import hansa
from hansa.pytest_plugin import DatabaseFactory

pytest_plugins = ["hansa.pytest_plugin"]

TEA = f"{shop.RUN}/tea"


@pytest.fixture
def client(hansa_database: DatabaseFactory) -> hansa.Client:
    return hansa_database(shop.KEYSPACES, fixed_names=True).client


@pytest.fixture
def session(client: hansa.Client) -> hansa.Session:
    """Ada has tea in her cart, and enough money for one order."""
    session = client.session()
    session.transact().put("shop-stock", TEA, "10").put("shop-accounts", "ada", "7").commit()
    shop.add_to_cart(session, "ada", "tea")
    return session


def test_address_has_one_owner(client: hansa.Client) -> None:
    for name in ("Ada", "Eve"):
        shop.register(client, "ada@example.com", name)
    assert client.get("shop-emails", f"{shop.RUN}/ada@example.com").value == b"Ada"


def test_checkout_takes_the_stock_and_the_money(session: hansa.Session) -> None:
    shop.check_out(session, "ada", "2026-02-14")
    assert session.get("shop-stock", TEA).value == b"9"
    assert session.get("shop-accounts", "ada").value == b"2"
    assert [shop.describe(it) for it in session.query("shop-orders", "ada")] == ["2026-02-14: tea"]


def test_declined_checkout_changes_nothing(session: hansa.Session) -> None:
    shop.add_to_cart(session, "ada", "teapot")
    with pytest.raises(shop.Declined, match="teapot is sold out"):
        shop.check_out(session, "ada", "2026-02-14")
    assert session.get("shop-stock", TEA).value == b"10"
    assert session.query("shop-orders", "ada").count() == 0


def test_shipped_order_is_no_longer_open(client: hansa.Client, session: hansa.Session) -> None:
    shop.prepare(client)
    shop.check_out(session, "ada", "2026-02-14")
    shop.ship_oldest(session)
    counts = [session.query_index("shop-orders", "by-status", [shop.RUN, it]).count() for it in ("open", "shipped")]
    assert counts == [0, 1]
