"""Tables in the keyspace `dynamodb-regional`."""

from nodes import Cluster, eventually
from support import create_table, definitions, index, item, outcome, read, rejected, values, wait_until_active

REGIONAL = [{"Key": "hansa:keyspace", "Value": "dynamodb-regional"}]
REPLICA = [{"Create": {"RegionName": "us"}}]


def level(reply):
    return reply["ResponseMetadata"]["HTTPHeaders"]["x-hansa-level"]


def test_region_serves_conditional_writes_and_transactions_alone(tmp_path, key):
    with Cluster(tmp_path) as cluster:
        eu = cluster.client()
        table = create_table(eu, Tags=REGIONAL)
        cluster.processes["us"].kill()
        put = {"TableName": table, "Item": key, "ConditionExpression": "attribute_not_exists(p)"}
        assert level(eu.put_item(**put)) == "regional"
        assert outcome(eu.put_item, **put) == "ConditionalCheckFailedException"
        eu.transact_write_items(TransactItems=[{"Put": put | {"Item": key | item(r=it)}} for it in (1, 2)])
        assert eu.scan(TableName=table, ConsistentRead=True)["Count"] == 3


def test_eventual_replica_moves_an_empty_table_with_its_index(eu, us, key):
    table = create_table(
        eu, AttributeDefinitions=definitions(p="S", r="N", g="S"), GlobalSecondaryIndexes=[index("by-g", "g")]
    )
    eu.update_table(TableName=table, ReplicaUpdates=REPLICA)
    wait_until_active(eu, table)
    assert eu.describe_table(TableName=table)["Table"]["MultiRegionConsistency"] == "EVENTUAL"
    assert level(us.put_item(TableName=table, Item=key | item(g="a"))) == "regional"
    query = {"TableName": table, "IndexName": "by-g", "KeyConditionExpression": "g = :g", **values(g="a")}
    assert eventually(lambda: eu.query(**query)["Items"], "the replicated item") == [key | item(g="a")]


def test_table_with_items_or_another_placement_does_not_move(eu, other_table, key):
    eu.put_item(TableName=other_table, Item=key)
    restricted = create_table(eu, Tags=[{"Key": "hansa:keyspace", "Value": "tables-eu"}])
    for table in (other_table, restricted):
        with rejected(message="hansa:keyspace"):
            eu.update_table(TableName=table, ReplicaUpdates=REPLICA, MultiRegionConsistency="EVENTUAL")


def test_regional_table_never_acts_as_a_strong_table(eu, table, key):
    regional = create_table(eu, Tags=REGIONAL)
    with rejected(message="strongly consistent"):
        eu.update_table(TableName=regional, ReplicaUpdates=REPLICA, MultiRegionConsistency="STRONG")
    with rejected(message="regional tables"):
        eu.transact_write_items(TransactItems=[{"Put": {"TableName": it, "Item": key}} for it in (table, regional)])
    assert read(eu, table, key) is None
