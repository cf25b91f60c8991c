"""The retries of changes to keyspaces, against fake nodes. The conformance suite uses real nodes."""

import pytest
from grpc import StatusCode

import hansa

NOT_SERVED = (StatusCode.UNIMPLEMENTED, "", "")
UNKNOWN = (StatusCode.UNAVAILABLE, "", "")
NO_QUORUM = (StatusCode.UNAVAILABLE, "QUORUM_UNREACHABLE", "NO")
REFUSED = (StatusCode.FAILED_PRECONDITION, "CHANGE_REFUSED", "NO")


@pytest.mark.parametrize("error", [NOT_SERVED, UNKNOWN, NO_QUORUM])
def test_change_moves_to_another_node(fakes, connect, error):
    eu, us = fakes.add("eu-1"), fakes.add("us-1")
    eu.keyspace_errors = [error]
    connect().create_keyspaces([hansa.KeyspaceSpec("a", "set", ttl=60)])
    assert eu.keyspace_changes == us.keyspace_changes
    assert [(it.name, it.type, it.ttl_ms, it.shards) for it in us.keyspace_changes[0].create] == [
        ("a", "set", 60000, 0)
    ]


@pytest.mark.parametrize(
    ("errors", "outcome"),
    [
        ([NOT_SERVED], ("NOT_SERVED", "no")),
        ([NO_QUORUM, REFUSED], ("CHANGE_REFUSED", "no")),
        ([UNKNOWN, REFUSED], ("UNKNOWN_OUTCOME", "maybe")),
    ],
)
def test_permanent_error_ends_the_retries(fakes, connect, errors, outcome):
    fakes.add("us-1")
    fakes.add("eu-1").keyspace_errors = list(errors)
    with pytest.raises(hansa.HansaError) as raised:
        connect(stay_in_region=True).drop_keyspaces(["a"])
    assert (raised.value.reason, raised.value.applied, raised.value.attempts) == (*outcome, len(errors))


def test_single_name_is_not_a_list_of_letters(fakes, connect):
    node = fakes.add("eu-1")
    client = connect()
    for call in (client.drop_keyspaces, client.purge_keyspaces, client.create_keyspaces):
        with pytest.raises(TypeError, match="must be a list"):
            call("abc")
    with pytest.raises(TypeError, match="`regions` must be a list"):
        hansa.KeyspaceSpec("a", "set", regions="eu")
    assert not node.keyspace_changes


@pytest.mark.parametrize("regions", [[], ()])
def test_empty_list_does_not_stand_for_all_regions(regions):
    with pytest.raises(hansa.InvalidError, match="`regions` is empty"):
        hansa.KeyspaceSpec("a", "set", regions=regions)
