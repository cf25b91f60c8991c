import contextlib
import logging
from concurrent.futures import ThreadPoolExecutor

import pytest

import hansa
from cluster import CONFORMANCE, PATIENCE, Cluster, eventually
from fake_node import FakeCluster


@pytest.fixture(scope="session", autouse=True)
def patient_keepalive():
    """On a busy machine, a late reply to an HTTP/2 ping would break a connection that a test depends on."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("hansa._grpc.KEEPALIVE_TIMEOUT", PATIENCE)
        yield


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """The conformance suite's cluster."""
    template = (CONFORMANCE / "topology.toml").read_text()
    with Cluster(tmp_path_factory.mktemp("cluster"), template) as running:
        yield running


@pytest.fixture
def fakes():
    nodes = FakeCluster()
    yield nodes
    for node in nodes.nodes:
        node.server.stop(None).wait()


@pytest.fixture
def background():
    """Runs a blocking call in a thread and returns its future."""
    with ThreadPoolExecutor(8) as pool:
        yield pool.submit


@pytest.fixture
def connect(fakes, background, monkeypatch):
    """Returns a client for all fake nodes. It prefers the region `eu`, and closes before `background` waits."""
    # On a busy machine, these timers would change the order of the endpoints. A test that needs one restores it.
    monkeypatch.setattr("hansa._pipe.SILENT_AFTER", PATIENCE)
    monkeypatch.setattr("hansa._pipe.CONFIRMED_FOR", 10 * PATIENCE)
    monkeypatch.setattr("hansa._endpoint.SILENT_AFTER", PATIENCE)
    monkeypatch.setattr("hansa._call.HEDGE_AFTER", PATIENCE)
    monkeypatch.setattr("hansa._write_health.STALLED_AFTER", PATIENCE)
    with contextlib.ExitStack() as clients:

        def connect(nodes=None, **settings):
            settings = {"region": "eu", "timeout": PATIENCE, "connect_timeout": PATIENCE} | settings
            client = clients.enter_context(hansa.Client([it.url for it in nodes or fakes.nodes], **settings))
            eventually(lambda: all(it.node or it.down for it in client.endpoints()), "all handshakes")
            return client

        yield connect


@pytest.fixture(autouse=True)
def no_background_failures(caplog):
    yield
    assert not [it for it in caplog.get_records("call") if it.levelno >= logging.ERROR]
