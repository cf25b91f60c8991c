"""Runs real nodes on free loopback ports, and creates boto3 clients for them."""

import contextlib
import os
import shutil
import socket
import subprocess
import time
import urllib.request
import uuid
from pathlib import Path

import boto3
from botocore.config import Config

REGIONS = ("eu", "us")
# The longest wait for any event, in seconds. Only a failing test waits this long.
PATIENCE = 90


def eventually(condition, what):
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)
    return value


class Cluster(contextlib.ExitStack):
    """A cluster after `hansa dynamodb init`. A region's name selects its first node. A further node is named `eu-2`."""

    def __init__(
        self, directory, *, secure=False, regions=REGIONS, more_nodes=(), durable=False, options=(), serves_http=False
    ):
        super().__init__()
        self.regions = regions
        self.nodes = {it: f"{it}-1" for it in regions} | {it: it for it in more_nodes}
        assert "HANSA_BINARY" in os.environ, "set HANSA_BINARY to the path of the hansa program"
        self.binary = Path(os.environ["HANSA_BINARY"]).resolve()
        self.directory = directory
        self.secure = secure
        self.durable = durable
        self.options = options
        self.serves_http = serves_http
        self.addresses = {}
        self.processes = {}
        # The developer's own settings and contexts must not reach the nodes or the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self.write_topology()
            if self.secure:
                self.run("certs", "create", "certs")
            for node in self.nodes:
                self.start(node)
            # The command is safe to repeat, whatever the outcome of an attempt was.
            eventually(lambda: self.attempt("dynamodb", "init", "--shards", "2").returncode == 0, "the keyspaces")
            on_failure.pop_all()
        return self

    def address(self, region, service, host="127.0.0.1"):
        """Reserves the port with a socket that never listens, so that only the node can use it."""
        if (region, service) not in self.addresses:
            holder = self.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind((host, 0))
            self.addresses[region, service] = f"{host}:{holder.getsockname()[1]}"
        return self.addresses[region, service]

    def peer_address(self, node):
        """The address at which the other nodes reach a node."""
        return self.address(node, "peer")

    def url(self, region, service="dynamodb"):
        return f"{'https' if self.secure else 'http'}://{self.address(region, service)}"

    def write_topology(self):
        text = f"""
            cluster_id = "{uuid.uuid4().hex}"
            epoch = 1
            [[keyspaces]]
            name = "tables-eu"
            type = "register"
            mixing = "strong_only"
            shards = 1
            regions = ["eu"]
            residency = "restricted"
        """
        for region in self.regions:
            text += f"""
                [[regions]]
                name = "{region}"
            """
            for node, name in self.nodes.items():
                if name.startswith(f"{region}-"):
                    text += f"""
                        [[regions.nodes]]
                        name = "{name}"
                        peer_address = "{self.peer_address(node)}"
                        client_address = "{self.address(node, "client")}"
                    """
        (self.directory / "topology.toml").write_text(text)

    def start(self, region):
        command = [self.binary, "serve", "--node", self.nodes[region], "--data-dir", region]
        command += [] if self.durable else ["--engine", "memory"]
        command += ["--listen", self.address(region, "client"), "--peer-listen", self.address(region, "peer")]
        command += ["--dynamodb-listen", self.address(region, "dynamodb")]
        command += ["--metrics-listen", self.address(region, "http") if self.serves_http else "off"]
        command += ["--certs", "certs" if self.secure else "off", *self.options]
        path = self.directory / f"{region}.log"
        with path.open("wb") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.processes[region] = process

        @self.callback
        def stop():
            process.kill()
            process.wait()
            print(f"--- the end of {path.name}", *path.read_text().splitlines()[-10:], sep="\n")
            assert "panicked" not in path.read_text()

    def series(self, region, name, **labels):
        """The values of a metric's series that have these labels. The cluster needs `serves_http`."""
        with urllib.request.urlopen(f"{self.url(region, 'http')}/metrics", timeout=PATIENCE) as reply:
            lines = [it for it in reply.read().decode().splitlines() if it.startswith(name + "{")]
        return [float(it.split()[-1]) for it in lines if all(f'{key}="{value}"' in it for key, value in labels.items())]

    def metric(self, region, name):
        """The value of a metric that has one series."""
        [value] = self.series(region, name)
        return value

    def kill(self, region):
        self.processes[region].kill()
        self.processes[region].wait()

    def replace_disk(self, region):
        self.kill(region)
        shutil.rmtree(self.directory / region)
        self.start(region)

    def attempt(self, *arguments):
        assert all(it.poll() is None for it in self.processes.values()), "a node has exited"
        environment = self.environment | {"HANSA_ENDPOINTS": self.url("eu", "client"), "HANSA_TIMEOUT": "60s"}
        if self.secure:
            environment["HANSA_CERTS"] = "certs"
        done = subprocess.run(
            [self.binary, *arguments], cwd=self.directory, env=environment, capture_output=True, text=True, check=False
        )
        print(done.stderr, end="")
        return done

    def run(self, *arguments, code=0):
        """Runs a command. Repeats it after exit code 3 or 5, with which a busy cluster has applied nothing."""
        done = eventually(lambda: (it := self.attempt(*arguments)).returncode not in (3, 5) and it, arguments)
        assert done.returncode == code, done.stderr
        return done

    def client(self, region="eu", service="dynamodb", keys=("dummy", "dummy"), factory=boto3.client, retries=10):
        """The client sends invalid requests too, and retries the temporary errors that a busy machine can cause."""
        return factory(
            service,
            endpoint_url=self.url(region),
            aws_access_key_id=keys[0],
            aws_secret_access_key=keys[1],
            verify=str(self.directory / "certs/ca.crt") if self.secure else None,
            config=Config(parameter_validation=False, retries={"mode": "legacy", "max_attempts": retries}),
        )
