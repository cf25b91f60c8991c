"""Point-in-time recovery, server-side encryption and the settings of replicas, in clusters with and without these protections."""

import functools
import json
import os
import subprocess

import boto3
import pytest
from nodes import PATIENCE, Cluster, eventually
from support import REGIONAL, create_table, outcome, rejected, table_request

CATALOG = "dynamodb-catalog"
KEYS = ["--keys", "file:nodes.key"]
NO_BACKUP = "ContinuousBackupsUnavailableException"
ENCRYPTED = {"Enabled": True}
KEY = "arn:aws:kms:us-east-1:444455556666:key/main"
REPLICA_KEY = "arn:aws:kms:eu-west-1:444455556666:key/replica"
INFREQUENT = "STANDARD_INFREQUENT_ACCESS"


def write_key(directory):
    (directory / "nodes.key").write_bytes(os.urandom(32))
    (directory / "nodes.key").chmod(0o600)


def read_as_backup(cluster, keyspaces, keep_days, region="eu"):
    """Calls `Admin.ReadLog` like `hansa-sink`. The call counts for ten minutes."""

    def read(keyspace):
        message = bytes([0x0A, len(keyspace)]) + keyspace.encode() + bytes([0x18, 1, 0x20, keep_days])
        command = ["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", "--data-binary", "@-"]
        command += ["--header", "Content-Type: application/grpc"]
        command += [f"{cluster.url(region, 'client')}/hansa.v1.Admin/ReadLog"]
        frame = b"\0" + len(message).to_bytes(4, "big") + message
        # Only a successful call has a body.
        return subprocess.run(command, input=frame, capture_output=True, timeout=PATIENCE, check=False).stdout

    for keyspace in keyspaces:
        eventually(functools.partial(read, keyspace), f"the log of {keyspace}")


@pytest.fixture(scope="module")
def protected(tmp_path_factory):
    """All nodes encrypt, and a backup keeps 14 days of all keyspaces except `tables-eu`."""
    directory = tmp_path_factory.mktemp("protected")
    write_key(directory)
    with Cluster(directory, durable=True, options=KEYS) as cluster:
        cluster.run("dynamodb", "init", "--aws-region", "eu-*=eu")
        # A later command keeps the earlier entry.
        cluster.run("dynamodb", "init", "--aws-region", "us-west-2=us")
        for region in cluster.regions:
            read_as_backup(cluster, [CATALOG, "dynamodb", "dynamodb-regional"], 14, region)
        yield cluster


def signed_for(cluster, region):
    return cluster.client("us", factory=functools.partial(boto3.client, region_name=region))


def describe(client, table):
    return client.describe_table(TableName=table)["Table"]


def set_recovery(client, table, enabled, **more):
    setting = {"PointInTimeRecoveryEnabled": enabled, **more}
    client.update_continuous_backups(TableName=table, PointInTimeRecoverySpecification=setting)


def recovery_days(client, table):
    backups = client.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"]
    recovery = backups["PointInTimeRecoveryDescription"]
    assert recovery["PointInTimeRecoveryStatus"] == ("ENABLED" if "RecoveryPeriodInDays" in recovery else "DISABLED")
    return recovery.get("RecoveryPeriodInDays")


def update_replica(client, table, action, region, **settings):
    client.update_table(TableName=table, ReplicaUpdates=[{action: {"RegionName": region, **settings}}])


def tags(client, table):
    listed = client.list_tags_of_resource(ResourceArn=describe(client, table)["TableArn"])
    return {it["Key"]: it["Value"] for it in listed["Tags"]}


def test_encryption_without_keys_fails_before_the_table_exists(eu):
    request = table_request(SSESpecification=ENCRYPTED)
    with rejected(message="set `keys` on all nodes"):
        eu.create_table(**request)
    assert outcome(eu.describe_table, TableName=request["TableName"]) == "ResourceNotFoundException"


def test_later_calls_say_how_to_get_the_protection_and_to_untaint(eu):
    table = create_table(eu, Tags=REGIONAL)
    for code, advice, call in [
        (NO_BACKUP, "run `hansa-sink`", lambda: set_recovery(eu, table, True)),
        ("ValidationException", "init --aws-region", lambda: update_replica(eu, table, "Create", "eu-west-1")),
        ("ValidationException", "set `keys`", lambda: update_replica(eu, table, "Create", "us", KMSMasterKeyId=KEY)),
    ]:
        with rejected(code, advice) as caught:
            call()
        assert "terraform untaint" in str(caught.value)
    assert recovery_days(eu, table) is None and "Replicas" not in describe(eu, table)
    update_replica(eu, table, "Create", "us")
    with rejected(message="set `keys`"):
        update_replica(eu, table, "Update", "us", KMSMasterKeyId=KEY)
    with rejected(message="set `keys`"):
        eu.update_table(TableName=table, SSESpecification=ENCRYPTED)


def test_init_rejects_an_invalid_aws_region(cluster):
    for entry, message in [("=mars", "use one of eu"), ("", "AWS_REGION=")]:
        assert message in cluster.run("dynamodb", "init", "--aws-region", f"eu-west-1{entry}", code=2).stderr


@pytest.mark.slow
def test_consent_and_table_of_version_0_5_0_report_only_what_the_cluster_provides(tmp_path):
    with Cluster(tmp_path, regions=("eu",)) as cluster:
        old_command = ("dynamodb", "init", "--accept-aws-settings", "--aws-region", "eu-*=eu")
        assert "has no effect" in cluster.run(*old_command).stderr
        eu = cluster.client()
        table = create_table(eu, Tags=REGIONAL)
        update_replica(eu, table, "Create", "eu-west-1")
        stored = json.loads(cluster.run("kv", "get", CATALOG, "table", table, "--level", "strong").stdout)
        stored |= {"is_encrypted": True, "protections": {"key": KEY, "recovery_days": 35}}
        stored["replica_settings"]["eu-west-1"]["protections"]["key"] = REPLICA_KEY
        cluster.run("kv", "put", CATALOG, "table", json.dumps(stored), "--sort", table, "--level", "strong")
        cluster.run("kv", "put", CATALOG, "settings", '{"accepts_aws_settings":true}', "--level", "strong")

        changed = eu.update_table(TableName=table, DeletionProtectionEnabled=True)["TableDescription"]
        for description in (changed, describe(eu, table)):
            assert "SSEDescription" not in description and "KMSMasterKeyId" not in description["Replicas"][0]
        with rejected(message="set `keys`"):
            create_table(eu, SSESpecification=ENCRYPTED)
        assert recovery_days(eu, table) is None
        eventually(lambda: "requests point-in-time recovery" in cluster.attempt("check").stdout, "the warning")

        # A backup of version 0.5.0 does not report its retention.
        read_as_backup(cluster, [CATALOG, "dynamodb-regional"], 0)
        assert eu.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"] == {
            "ContinuousBackupsStatus": "ENABLED",
            "PointInTimeRecoveryDescription": {"PointInTimeRecoveryStatus": "ENABLED"},
        }
        read_as_backup(cluster, [CATALOG, "dynamodb-regional"], 7)
        assert recovery_days(eu, table) == 7


def test_recovery_period_is_limited_by_the_backup(protected):
    eu, us = protected.client(), protected.client("us")
    table = create_table(eu)
    for enabled, more, days in [(True, {}, 14), (True, {"RecoveryPeriodInDays": 7}, 7), (False, {}, None)]:
        set_recovery(eu, table, enabled, **more)
        assert recovery_days(us, table) == days
    with rejected(message="keeps only 14"):
        set_recovery(eu, table, True, RecoveryPeriodInDays=15)
    with rejected(NO_BACKUP, "keyspace `tables-eu`"):
        set_recovery(eu, create_table(eu, Tags=[{"Key": "hansa:keyspace", "Value": "tables-eu"}]), True)
    with rejected(message="less than or equal to 35"):
        set_recovery(eu, table, True, RecoveryPeriodInDays=36)
    with rejected("TableNotFoundException"):
        set_recovery(eu, "missing", True)


def test_encryption_and_its_key_are_described(protected):
    eu = protected.client()
    table, enabled = create_table(eu, SSESpecification=ENCRYPTED), {"Status": "ENABLED", "SSEType": "KMS"}
    assert describe(eu, table)["SSEDescription"] == enabled
    for key, arn in [(KEY, KEY), ("alias/orders", "arn:aws:kms:us-east-1:111122223333:alias/orders")]:
        eu.update_table(TableName=table, SSESpecification=ENCRYPTED | {"SSEType": "KMS", "KMSMasterKeyId": key})
        assert describe(eu, table)["SSEDescription"] == enabled | {"KMSMasterKeyArn": arn}
    with rejected(message="Enabled is false"):
        eu.update_table(TableName=table, SSESpecification={"Enabled": False, "KMSMasterKeyId": KEY})
    eu.update_table(TableName=table, SSESpecification={"Enabled": False})
    assert "SSEDescription" not in describe(eu, table)


def test_replica_in_an_aws_region_has_its_own_settings(protected):
    main, replica = protected.client(), signed_for(protected, "eu-west-1")
    table = create_table(main, Tags=REGIONAL, SSESpecification=ENCRYPTED)
    set_recovery(main, table, True, RecoveryPeriodInDays=7)
    update_replica(main, table, "Create", "eu-west-1", KMSMasterKeyId=REPLICA_KEY, TableClassOverride=INFREQUENT)
    update_replica(main, table, "Create", "us-west-2")
    update_replica(main, table, "Update", "us-east-1", KMSMasterKeyId=KEY)
    own = {"KMSMasterKeyId": REPLICA_KEY, "ReplicaTableClassSummary": {"TableClass": INFREQUENT}}
    assert describe(main, table)["Replicas"] == [
        {"RegionName": "eu-west-1", "ReplicaStatus": "ACTIVE", **own},
        {"RegionName": "us-west-2", "ReplicaStatus": "ACTIVE"},
    ]
    assert [describe(it, table)["SSEDescription"]["KMSMasterKeyArn"] for it in (main, replica)] == [KEY, REPLICA_KEY]

    assert recovery_days(replica, table) is None
    set_recovery(replica, table, True)
    replica.tag_resource(ResourceArn=describe(replica, table)["TableArn"], Tags=[{"Key": "team", "Value": "eu"}])
    assert [recovery_days(it, table) for it in (main, replica)] == [7, 14]
    assert [tags(it, table) for it in (main, replica)] == [{"hansa:keyspace": "dynamodb-regional"}, {"team": "eu"}]

    update_replica(main, table, "Delete", "eu-west-1")
    # Terraform looks for these words.
    with rejected(message="request was not found"):
        update_replica(main, table, "Delete", "eu-west-1")
    update_replica(main, table, "Create", "eu-west-1")
    assert recovery_days(replica, table) is None and tags(replica, table) == {}


def test_mapped_region_must_vote_and_resource_policy_is_rejected(protected):
    eu = protected.client()
    table = create_table(eu, Tags=[{"Key": "hansa:keyspace", "Value": "tables-eu"}])
    for region, message in [("us-west-2", "stands for `us`"), ("sa-east-1", "--aws-region sa-east-1=")]:
        replicas = [{"Create": {"RegionName": region}}]
        with rejected(message=message):
            eu.update_table(TableName=table, ReplicaUpdates=replicas, MultiRegionConsistency="STRONG")
    with rejected(message="resource policies"):
        create_table(eu, ResourcePolicy="{}")


@pytest.mark.slow
def test_table_reports_encryption_only_while_all_nodes_encrypt(tmp_path):
    def wait_for(is_encrypted):
        eventually(lambda: ("SSEDescription" in describe(eu, table)) == is_encrypted, "the description")
        eventually(
            lambda: ("`us-1` is not known to encrypt" in cluster.attempt("check").stdout) != is_encrypted, "check"
        )

    write_key(tmp_path)
    with Cluster(tmp_path, durable=True, options=KEYS) as cluster:
        eu = cluster.client()
        table = create_table(eu, SSESpecification=ENCRYPTED)
        wait_for(True)
        cluster.run("keys", "rotate", "--plain", "--region", "us")
        wait_for(False)
        cluster.run("keys", "rotate", "--region", "us")
        wait_for(True)


@pytest.mark.slow
def test_protections_outlast_a_region_that_is_down(tmp_path):
    write_key(tmp_path)
    with Cluster(tmp_path, regions=("eu", "us", "ap"), durable=True, options=KEYS) as cluster:
        eu, keyspaces = cluster.client(), [CATALOG, "dynamodb"]
        read_as_backup(cluster, keyspaces, 7, "ap")
        eventually(lambda: "ap-1" in cluster.attempt("kv", "scan", CATALOG, "encryption").stdout, "the record")
        table = create_table(eu, SSESpecification=ENCRYPTED)
        set_recovery(eu, table, True)
        cluster.kill("ap")
        set_recovery(eu, create_table(eu, SSESpecification=ENCRYPTED), True)
        assert recovery_days(eu, table) == 7

        # The restarted node has no report from `ap`.
        read_as_backup(cluster, keyspaces, 7, "us")
        cluster.kill("eu")
        cluster.start("eu")
        assert "SSEDescription" in describe(eu, table) and recovery_days(eu, table) == 7
        assert "SSEDescription" in describe(eu, create_table(eu, SSESpecification=ENCRYPTED))
