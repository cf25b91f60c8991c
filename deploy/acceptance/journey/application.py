"""A small application: a table of orders behind boto3, and a native worker that keeps an invoice for each order."""

# The gate `lint` does not install boto3.
# mypy: disable-error-code="import-not-found, import-untyped"

import json
import uuid
from collections.abc import Iterator, Sequence
from typing import Any

from botocore.exceptions import ClientError, ConnectionError, HTTPClientError

import hansa

TABLE, INDEX, CONSUMER = "Orders", "by-customer", "billing"
INVOICES = hansa.KeyspaceSpec("invoices", "register", mixing="strong_only", shards=4)


def create_table(dynamodb: Any) -> None:
    """Creates the table outside production. `main.tf` has the same keys and index."""
    dynamodb.create_table(
        TableName=TABLE,
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "customer")],
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        GlobalSecondaryIndexes=[
            {
                "IndexName": INDEX,
                "KeySchema": [{"AttributeName": "customer", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "ALL"},
            }
        ],
    )


class Orders:
    """Takes one boto3 client for each region, and fails over in that order."""

    def __init__(self, regions: Sequence[Any]) -> None:
        self.regions = list(regions)

    def place(self, order: str, customer: str, total: int) -> None:
        item = {"id": {"S": order}, "customer": {"S": customer}, "total": {"N": str(total)}}
        self._write("put_item", TableName=TABLE, Item=item)

    def extend(self, order: str, price: int) -> None:
        """Adds to the total. The token keeps a second region from adding the price again."""
        update = {
            "TableName": TABLE,
            "Key": {"id": {"S": order}},
            "ConditionExpression": "attribute_exists(id)",
            "UpdateExpression": "ADD #total :price",
            "ExpressionAttributeNames": {"#total": "total"},
            "ExpressionAttributeValues": {":price": {"N": str(price)}},
        }
        self._write("transact_write_items", TransactItems=[{"Update": update}], ClientRequestToken=str(uuid.uuid4()))

    def cancel(self, order: str) -> None:
        self._write("delete_item", TableName=TABLE, Key={"id": {"S": order}})

    def totals(self, consistent: bool) -> Iterator[tuple[str, int]]:
        return self._list("scan", ConsistentRead=consistent)

    def totals_of(self, customer: str) -> Iterator[tuple[str, int]]:
        values = {":customer": {"S": customer}}
        return self._list(
            "query", IndexName=INDEX, KeyConditionExpression="customer = :customer", ExpressionAttributeValues=values
        )

    def _list(self, operation: str, **request: object) -> Iterator[tuple[str, int]]:
        for page in self.regions[0].get_paginator(operation).paginate(TableName=TABLE, **request):
            yield from ((item["id"]["S"], int(item["total"]["N"])) for item in page["Items"])

    def _write(self, operation: str, **request: object) -> None:
        for attempts_left in reversed(range(len(self.regions))):
            try:
                getattr(self.regions[0], operation)(**request)
                return
            except (ConnectionError, HTTPClientError, ClientError) as error:
                is_rejected = (
                    isinstance(error, ClientError) and error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
                )
                if is_rejected or not attempts_left:
                    raise
            self.regions.append(self.regions.pop(0))


def bill(client: hansa.Client, delivery: hansa.Delivery) -> None:
    """The worker's handler. An item's native key is `TABLE/GENERATION/KEY`."""
    change = delivery.change
    order = change.key.rpartition(b"/")[2]
    if change.value is None:
        client.delete(INVOICES.name, order)
    else:
        client.put(INVOICES.name, order, json.loads(change.value)["total"]["N"])


def invoices(client: hansa.Client) -> Iterator[tuple[str, int]]:
    return ((row.key.decode(), int(row.value or 0)) for row in client.scan(INVOICES.name))
