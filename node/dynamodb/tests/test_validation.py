"""Invalid requests. Each case changes a valid request, and names a part of the expected message."""

import pytest
from support import STREAM, create_table, definitions, index, item, rejected, schema, table_request, values

KEY = item(p="validation", r=0)
IS_ABSENT = {"a": {"ComparisonOperator": "NULL"}}
BY_INDEX = {"IndexName": "by-g", "KeyConditionExpression": "g = :v"}
VALID = {
    "put_item": {"Item": KEY},
    "get_item": {"Key": KEY},
    "update_item": {"Key": KEY, **values(v=1)},
    "query": {"KeyConditionExpression": "p = :v", **values(v="a")},
    "scan": {},
}
INVALID = {
    "put_item": [
        ({"Item": item(p="a")}, "Missing the key"),
        ({"ConditionExpression": ""}, "Invalid ConditionExpression: The expression can not be empty"),
        ({"Item": KEY | item(p="")}, "empty string"),
        ({"Item": KEY | item(p="é" * 1025)}, "2048"),
        ({"Item": KEY | item(g=1)}, "Type mismatch"),
        ({"Item": KEY | {"a": {}}}, "is empty"),
        ({"Item": KEY | {"a": {"S": "a", "N": "1"}}}, "more than one"),
        ({"Item": KEY | {"a": {"NULL": False}}}, "value of true"),
        ({"Item": KEY | {"a": {"SS": []}}}, "may not be empty"),
        ({"Item": KEY | {"a": {"NS": ["1", "1.0"]}}}, "duplicates"),
        ({"Item": KEY | {"a": {"N": "NaN"}}}, "numeric value"),
        ({"Item": KEY | {"a": {"N": "1e126"}}}, "overflow"),
        ({"Item": KEY | {"a": {"N": "1e-131"}}}, "underflow"),
        ({"Item": KEY | {"a": {"N": "1" * 39}}}, "38 significant digits"),
        ({"Expected": IS_ABSENT, "ConditionExpression": "a = b"}, "both expression and non-expression"),
        ({"Expected": IS_ABSENT, "ConditionalOperator": "OR"}, "two or more elements"),
    ],
    "get_item": [
        ({"TableName": "a b"}, "regular expression"),
        ({"Key": KEY | item(a=1)}, "does not match the schema"),
        ({"ProjectionExpression": "a, a.b"}, "overlap"),
        ({"ProjectionExpression": "a[0], a.b"}, "conflict"),
        ({"ProjectionExpression": "a", "ExpressionAttributeNames": {"#b": "b"}}, "unused"),
    ],
    "update_item": [
        ({"UpdateExpression": ""}, "empty"),
        ({"UpdateExpression": "SET r = :v"}, "part of the key"),
        ({"UpdateExpression": "ADD a :v SET b = :v ADD c :v"}, "only be used once"),
        ({"UpdateExpression": "DELETE a :v"}, "operand type"),
        ({"UpdateExpression": "SET a = :v + :w"}, "not defined"),
    ],
    "query": [
        ({"KeyConditionExpression": "p > :v"}, "not supported"),
        ({"FilterExpression": "r = :v"}, "non-primary key"),
        ({"KeyConditionExpression": ""}, "KeyConditionExpression"),
        (values(v=""), "cannot contain an empty string"),
        (values(v=None), "does not match schema type"),
        ({"Limit": 0}, "greater than or equal to 1"),
        ({"ExclusiveStartKey": KEY}, "starting key"),
        ({"IndexName": "absent"}, "specified index"),
        (BY_INDEX | {"ConsistentRead": True}, "Consistent read"),
        (BY_INDEX | {"Select": "ALL_ATTRIBUTES"}, "ALL_ATTRIBUTES"),
        (BY_INDEX | {"FilterExpression": "a = :v"}, "does not project one or more filter attributes"),
    ],
    "scan": [
        ({"Segment": 2, "TotalSegments": 2}, "Segment"),
        ({"FilterExpression": ""}, "Invalid FilterExpression: The expression can not be empty"),
        ({"ProjectionExpression": ""}, "Invalid ProjectionExpression: The expression can not be empty"),
        ({"FilterExpression": "((a = b))"}, "redundant parentheses"),
        ({"FilterExpression": "_a = b"}, "Syntax error"),
        ({"FilterExpression": "a.name = b"}, "reserved keyword"),
        ({"FilterExpression": "contains(a, a)"}, "distinct"),
        ({"FilterExpression": "a = b".ljust(4097)}, "size"),
        ({"FilterExpression": "(" * 4000}, "Invalid FilterExpression"),
        ({"ScanFilter": IS_ABSENT, "ConditionalOperator": "OR"}, "two or more elements"),
    ],
}


@pytest.mark.parametrize(
    ("operation", "change", "message"),
    [pytest.param(name, *it, id=f"{name}: {it[1]}") for name, cases in INVALID.items() for it in cases],
)
def test_invalid_item_request(eu, table, operation, change, message):
    with rejected(message=message):
        getattr(eu, operation)(**{"TableName": table} | VALID[operation] | change)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"KeySchema": schema("p r")}, "RANGE"),
        ({"KeySchema": schema("p")}, "AttributeDefinitions"),
        ({"GlobalSecondaryIndexes": [index("twice", "r")] * 2}, "Duplicate index"),
        ({"LocalSecondaryIndexes": [index("local", "r", "p")]}, "hash key"),
        ({"WarmThroughput": {"ReadUnitsPerSecond": 1}}, "lower than initial throughput"),
        ({"GlobalTableSettingsReplicationMode": "unknown"}, ""),
        ({"GlobalTableSourceArn": "arn:aws:dynamodb:us-east-1:111122223333:table/source"}, ""),
    ],
)
def test_invalid_table(eu, change, message):
    with rejected(message=message):
        eu.create_table(**table_request(**change))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"TableClass": "STANDARD_INFREQUENT_ACCESS"}, "only operation"),
        ({"DeletionProtectionEnabled": True}, "only operation"),
        (
            {
                "GlobalSecondaryIndexUpdates": [{"Create": index("new", "g")}],
                "AttributeDefinitions": definitions(g="S"),
            },
            "while changing stream status",
        ),
    ],
)
def test_table_update_cannot_also_enable_a_stream(eu, change, message):
    table = create_table(eu)
    with rejected(message=message):
        eu.update_table(TableName=table, StreamSpecification=STREAM, **change)


@pytest.mark.parametrize(
    ("operation", "parameters"),
    [
        ("execute_statement", {"Statement": "SELECT * FROM Orders"}),
        ("batch_execute_statement", {"Statements": [{"Statement": "SELECT * FROM Orders"}]}),
        ("execute_transaction", {"TransactStatements": [{"Statement": "SELECT * FROM Orders"}]}),
    ],
)
def test_partiql_is_rejected_by_name(eu, operation, parameters):
    with rejected("UnknownOperationException", "PartiQL"):
        getattr(eu, operation)(**parameters)
