import os

import pytest
from nodes import Cluster
from support import create_table, definitions, index, item, unique


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: takes more than half a minute, so most commits skip it")


@pytest.fixture(scope="session", autouse=True)
def isolated_aws_settings():
    """The clients must not use the developer's AWS account, a proxy or the instance metadata service."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        patch.setenv("AWS_CONFIG_FILE", os.devnull)
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
        patch.setenv("AWS_ACCESS_KEY_ID", "dummy")
        patch.setenv("AWS_SECRET_ACCESS_KEY", "dummy")
        patch.setenv("AWS_DEFAULT_REGION", "us-east-1")
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), serves_http=True) as running:
        yield running


@pytest.fixture(scope="session")
def eu(cluster):
    return cluster.client("eu")


@pytest.fixture(scope="session")
def us(cluster):
    return cluster.client("us")


@pytest.fixture(scope="session")
def streams(cluster):
    return cluster.client("us", "dynamodbstreams")


@pytest.fixture(scope="session")
def table(eu):
    """Most tests share this table, and each writes only to the partition of its `key`."""
    return create_table(
        eu,
        AttributeDefinitions=definitions(p="S", r="N", g="S"),
        GlobalSecondaryIndexes=[index("by-g", "g", projection="KEYS_ONLY")],
    )


@pytest.fixture(scope="session")
def other_table(eu):
    return create_table(eu)


@pytest.fixture
def key():
    return item(p=unique(), r=0)
