"""The application's own tests, with the fixtures of docs/build/testing.md. They are the journey's first step."""

import boto3
import pytest
from botocore.exceptions import ClientError

from . import application

pytest_plugins = ["hansa.pytest_plugin"]


@pytest.fixture
def orders(hansa_node, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_DYNAMODB", hansa_node.dynamodb)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"):
        monkeypatch.setenv(name, "test")
    dynamodb = boto3.client("dynamodb")
    application.create_table(dynamodb)
    dynamodb.get_waiter("table_exists").wait(TableName=application.TABLE, WaiterConfig={"Delay": 1})
    yield application.Orders([dynamodb])
    dynamodb.delete_table(TableName=application.TABLE)


def test_customer_sees_the_totals_of_their_own_orders(orders):
    orders.place("1", "ada", 5)
    orders.place("2", "eve", 8)
    orders.extend("1", 30)
    assert dict(orders.totals_of("ada")) == {"1": 35}


def test_cancelled_order_cannot_be_extended(orders):
    orders.place("1", "ada", 5)
    orders.cancel("1")
    with pytest.raises(ClientError, match="ConditionalCheckFailed"):
        orders.extend("1", 30)
    assert dict(orders.totals(consistent=True)) == {}


def test_invoices_follow_the_orders(orders, hansa_database):
    client = hansa_database([application.INVOICES], fixed_names=True).client
    client.create_consumer("dynamodb", application.CONSUMER, key_prefix=f"{application.TABLE}/")
    orders.place("1", "ada", 5)
    orders.cancel("1")
    orders.place("2", "eve", 8)
    orders.extend("2", 30)
    worker = client.consumer("dynamodb", application.CONSUMER)
    while dict(application.invoices(client)) != {"2": 38}:
        deliveries = worker.pull(10)
        for delivery in deliveries:
            application.bill(client, delivery)
        worker.ack(deliveries)
