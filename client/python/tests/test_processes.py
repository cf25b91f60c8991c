"""Runs the programs in `programs` under forking servers, gevent and short-lived event loops, against a node with TLS."""

import contextlib
import http.client
import importlib.metadata
import secrets
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import hansa
from cluster import PATIENCE, Cluster, eventually, program_environment, topology

PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    template = topology(["eu"], {"registers": "register", "counters": "counter"})
    with Cluster(tmp_path_factory.mktemp("processes"), template, secure=True) as cluster:
        yield cluster


@pytest.fixture
def key():
    return secrets.token_hex(6)


@pytest.fixture
def counter(node, key):
    with hansa.Client(node.url("eu"), certs=node.certs("root"), timeout=PATIENCE, connect_timeout=PATIENCE) as client:
        yield lambda name: client.get("counters", key, sort=name).total


@pytest.fixture
def start(node, key, tmp_path):
    """Returns a context that runs Python. Afterwards, the process must have exited without any complaint."""
    url = node.url("eu").replace("127.0.0.1", "localhost")
    settings = {"TEST_URL": url, "TEST_CERTS": str(node.directory / "certs"), "TEST_KEY": key}
    environment = program_environment(PROGRAMS) | settings | {"HOME": str(tmp_path), "C_FORCE_ROOT": "1"}

    @contextlib.contextmanager
    def start(*arguments, **options):
        with open(tmp_path / "log", "w+") as log:
            command = [sys.executable, *arguments]
            process = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=log, stderr=log, **options)
            try:
                yield process
                process.wait(2 * PATIENCE)
            finally:
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(PATIENCE)
                process.kill()
                log.seek(0)
                print(output := log.read())
        assert process.returncode == 0
        assert not [it for it in ("Traceback", "was destroyed", "never awaited", "ResourceWarning") if it in output]

    return start


@pytest.mark.parametrize(
    "program", ["forks.py", "loops.py", "greenlets.py import", "greenlets.py connect", "greenlets.py call"]
)
def test_program(start, program):
    name, *arguments = program.split()
    with start("-W", "default::ResourceWarning", PROGRAMS / name, *arguments):
        pass


@pytest.mark.parametrize(
    "options", ["--preload", "--preload --threads 4", "--worker-class gevent", "--preload --worker-class gevent"]
)
def test_gunicorn_counts_every_request_once(start, counter, options):
    def request(_):
        with contextlib.closing(http.client.HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            return tuple(map(int, connection.getresponse().read().split()))

    def all_workers_have_replied():
        replies.extend(pool.map(request, range(40)))
        return len({pid for pid, _ in replies}) == 2

    replies = []
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(8) as pool:
        settings = ["--workers", "2", "--timeout", "0", "--bind", f"fd://{listener.fileno()}", *options.split()]
        with start("-m", "gunicorn", *settings, "web:app", pass_fds=[listener.fileno()]) as server:
            eventually(all_workers_have_replied, "both workers")
            server.terminate()
    # Workers with the same request IDs would lose increments, which a node takes for duplicates.
    assert (counter("hits"), counter("startups")) == (len(replies), 1 if "--preload" in options else 2)


def test_celery_counts_every_task_once(start, counter):
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    with start("-m", "celery", "--app", "jobs", "worker", "--pool", "prefork", "--concurrency", "2", *quiet) as worker:
        eventually(lambda: counter("hits") == 20 or worker.poll() is not None, "all tasks")
        worker.terminate()
    assert (counter("hits"), counter("startups")) == (20, 1)


def test_application_can_have_its_own_stubs(start, tmp_path):
    # These stubs are of another version of kv.proto.
    (tmp_path / "hansa/v1").mkdir(parents=True)
    (tmp_path / "hansa/v1/kv_pb2.py").write_text(
        "from google.protobuf import descriptor_pb2, descriptor_pool\n"
        "file = descriptor_pb2.FileDescriptorProto(name='hansa/v1/kv.proto', package='hansa.v1')\n"
        "file.message_type.add(name='GetRequest')\n"
        "descriptor_pool.Default().AddSerializedFile(file.SerializeToString())\n"
    )
    with start("-c", "from hansa.v1 import kv_pb2; from hansa import Client"):
        pass


def test_version_is_that_of_the_package():
    assert hansa.__version__ == importlib.metadata.version("hansa-client")
