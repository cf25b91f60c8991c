"""A small application that uses PynamoDB."""

import pytest
from nodes import PATIENCE, eventually
from pynamodb.attributes import NumberAttribute, UnicodeAttribute, VersionAttribute
from pynamodb.exceptions import PutError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex
from pynamodb.models import Model
from support import wait_until_active


class ByAssignee(GlobalSecondaryIndex):
    class Meta:
        projection = AllProjection()

    assignee = UnicodeAttribute(hash_key=True)


def test_model_with_an_index_and_optimistic_locking(cluster, eu):
    class Ticket(Model):
        class Meta:
            table_name = "Tickets"
            host = cluster.url("eu")
            billing_mode = "PAY_PER_REQUEST"
            max_retry_attempts = 10
            read_timeout_seconds = PATIENCE

        project = UnicodeAttribute(hash_key=True)
        number = NumberAttribute(range_key=True)
        assignee = UnicodeAttribute(null=True)
        version = VersionAttribute()
        by_assignee = ByAssignee()

    Ticket.create_table()
    wait_until_active(eu, "Tickets")
    for number in range(3):
        Ticket("shop", number).save()
    current, stale = (Ticket.get("shop", 1, consistent_read=True) for _ in range(2))
    current.update([Ticket.assignee.set("ada")])
    with pytest.raises(PutError, match="ConditionalCheckFailed"):
        stale.save()
    assert eventually(lambda: [it.number for it in Ticket.by_assignee.query("ada")], "the index entry") == [1]
    current.delete()
    assert [it.number for it in Ticket.query("shop", consistent_read=True, page_size=1)] == [0, 2]
