"""Users of the application, who record every acknowledged write and compare the stored data with that record."""

# The gate `lint` does not install boto3.
# mypy: disable-error-code="import-not-found, import-untyped"

import random
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import boto3
from botocore.config import Config

import hansa

from ..checks import expect_rows
from ..commands import eventually, repeating
from . import application
from .application import Orders

CUSTOMERS = ("ada", "eve", "ida")
# Each customer reuses this many order numbers, so that most writes change an existing item.
ORDERS_PER_CUSTOMER = 20
# The pause between two writes of a customer. It leaves most of the CPU to the nodes.
PAUSE_SECONDS = 0.5
# The time that replicas, the worker and the mirror get to catch up after the last write.
CATCH_UP_SECONDS = 90


def connect(url: str, keys: Mapping[str, str]) -> Any:
    """Returns a boto3 client. `keys` has the `AWS_` variables that an application would get."""
    return boto3.client(
        "dynamodb",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
        verify=keys.get("AWS_CA_BUNDLE"),
        config=Config(retries={"mode": "standard"}),
    )


class Users:
    """No write may fail, because the application fails over, and at most one region is down."""

    def __init__(self) -> None:
        self.records: dict[str, dict[str, int]] = {customer: {} for customer in CUSTOMERS}

    def record(self) -> dict[str, int]:
        return {order: total for record in self.records.values() for order, total in record.items()}

    @contextmanager
    def shopping(self, urls: Sequence[str], keys: Mapping[str, str]) -> Iterator[None]:
        """All customers write during the block."""
        with ExitStack() as writers:
            for write in self.writers(urls, keys):
                writers.enter_context(repeating(write, PAUSE_SECONDS))
            yield

    def shop_for_a_while(self, urls: Sequence[str], keys: Mapping[str, str]) -> None:
        for write in self.writers(urls, keys) * ORDERS_PER_CUSTOMER:
            write()

    def writers(self, urls: Sequence[str], keys: Mapping[str, str]) -> list[Callable[[], None]]:
        """Returns a function for each customer that makes one write. Each customer starts at another URL."""
        clients = [connect(url, keys) for url in urls]
        return [partial(self.shop, Orders(clients[at:] + clients[:at]), name) for at, name in enumerate(CUSTOMERS)]

    def shop(self, orders: Orders, customer: str) -> None:
        record = self.records[customer]
        order, price = f"{customer}-{random.randrange(ORDERS_PER_CUSTOMER)}", random.randint(1, 1000)
        if order not in record:
            orders.place(order, customer, price)
            record[order] = price
        elif random.random() < 0.25:
            orders.cancel(order)
            del record[order]
        else:
            orders.extend(order, price)
            record[order] += price

    def verify_table(self, url: str, keys: Mapping[str, str], is_mirrored: bool = False) -> None:
        """Only a mirror's target gets time to catch up before the consistent scan."""
        orders = Orders([connect(url, keys)])

        def compare() -> None:
            expect_rows(f"a scan at {url}", orders.totals(consistent=False), self.record())
            for customer, record in self.records.items():
                expect_rows(f"the index at {url}", orders.totals_of(customer), record)

        if not is_mirrored:
            expect_rows(f"a consistent scan at {url}", orders.totals(consistent=True), self.record())
        eventually(compare, CATCH_UP_SECONDS)

    def verify_invoices(self, client: hansa.Client) -> None:
        eventually(lambda: expect_rows("`invoices`", application.invoices(client), self.record()), CATCH_UP_SECONDS)


@contextmanager
def billing(client: hansa.Client) -> Iterator[None]:
    """Runs the worker during the block."""
    stop, worker = threading.Event(), client.consumer("dynamodb", application.CONSUMER)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(worker.run, partial(application.bill, client), concurrency=4, stop=stop)
        try:
            yield
        finally:
            stop.set()
            # An error of the worker also explains missing invoices.
            running.result()
