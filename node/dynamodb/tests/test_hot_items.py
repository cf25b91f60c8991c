"""Concurrent writes to one item, which a node commits together."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support import STREAM, StreamReader, create_table, item, outcome, read, values

WRITES = 12


@pytest.mark.parametrize("has_stream", [False, True])
def test_each_concurrent_write_has_its_own_result_and_record(cluster, key, has_stream):
    eu = cluster.client()
    table = create_table(eu, **({"StreamSpecification": STREAM} if has_stream else {}))
    add = {"TableName": table, "Key": key, "UpdateExpression": "ADD n :n", **values(n=1)}
    with ThreadPoolExecutor(2 * WRITES) as pool:
        added, failed = [], []
        for _ in range(WRITES):
            added.append(pool.submit(eu.update_item, ReturnValues="ALL_NEW", **add))
            failed.append(pool.submit(outcome, eu.update_item, ConditionExpression="attribute_exists(x)", **add))
    versions = [key | item(n=it + 1) for it in range(WRITES)]
    assert sorted((it.result()["Attributes"] for it in added), key=lambda it: int(it["n"]["N"])) == versions
    assert {it.result() for it in failed} == {"ConditionalCheckFailedException"}
    assert read(eu, table, key) == versions[-1]
    if has_stream:
        reader = StreamReader(eu, cluster.client(service="dynamodbstreams"), table)
        reader.read_until(lambda: len(reader.records) >= WRITES)
        changes = [it["dynamodb"] for it in reader.records]
        assert [it["NewImage"] for it in changes] == versions
        assert [it.get("OldImage") for it in changes] == [None, *versions[:-1]]
        numbers = [int(it["SequenceNumber"]) for it in changes]
        assert numbers == sorted(set(numbers))
