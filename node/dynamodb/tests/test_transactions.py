"""Transactions and their client tokens."""

import pytest
from botocore.exceptions import ClientError
from nodes import eventually
from support import item, read, rejected, unique, values


def add(table, key, amount=1):
    return {"Update": {"TableName": table, "Key": key, "UpdateExpression": "ADD n :n", **values(n=amount)}}


def transact(call, actions, **options):
    """Retries conflicts, because a busy machine can be slow to release the locks of the previous transaction."""

    def attempt():
        try:
            return call(TransactItems=actions, **options)
        except ClientError as error:
            if "TransactionConflict" not in str(error):
                raise

    return eventually(attempt, "a transaction without a conflict")


def test_transaction_spans_tables(eu, us, table, other_table, key):
    transact(eu.transact_write_items, [add(table, key, -5), add(other_table, key, 5)])
    targets = [(table, key), (table, key | item(r=1)), (other_table, key)]
    reply = transact(us.transact_get_items, [{"Get": {"TableName": name, "Key": it}} for name, it in targets])
    assert reply["Responses"] == [{"Item": key | item(n=-5)}, {}, {"Item": key | item(n=5)}]


def test_failed_condition_cancels_every_action(eu, table, other_table, key):
    check = {"ConditionCheck": {"TableName": other_table, "Key": key, "ConditionExpression": "attribute_exists(p)"}}
    with rejected("TransactionCanceledException") as caught:
        transact(eu.transact_write_items, [add(table, key), check])
    assert [it["Code"] for it in caught.value.response["CancellationReasons"]] == ["None", "ConditionalCheckFailed"]
    assert read(eu, table, key) is None


def test_transaction_has_up_to_100_distinct_items(eu, other_table, key):
    actions = [add(other_table, key | item(r=it)) for it in range(101)]
    for invalid in ([], actions, actions[:1] * 2):
        with rejected():
            transact(eu.transact_write_items, invalid)
    transact(eu.transact_write_items, actions[:100])
    assert read(eu, other_table, key | item(r=99)) == key | item(r=99, n=1)


def test_token_applies_a_transaction_once_in_all_regions(eu, us, table, key):
    token = unique()
    for client in (eu, eu, us):
        transact(client.transact_write_items, [add(table, key)], ClientRequestToken=token)
    assert read(us, table, key) == key | item(n=1)


@pytest.mark.parametrize("difference", ["amount", "item", "table"])
def test_token_cannot_be_reused_for_another_request(eu, us, table, other_table, key, difference):
    token = unique()
    transact(eu.transact_write_items, [add(table, key)], ClientRequestToken=token)
    others = {"amount": add(table, key, 2), "item": add(table, key | item(p=unique())), "table": add(other_table, key)}
    with rejected("IdempotentParameterMismatchException"):
        transact(us.transact_write_items, [others[difference]], ClientRequestToken=token)
