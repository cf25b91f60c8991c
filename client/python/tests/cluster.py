"""Runs real nodes on free loopback ports."""

import contextlib
import os
import re
import socket
import subprocess
import time
from pathlib import Path

import hansa

CONFORMANCE = Path(__file__).parents[2] / "conformance"
# The longest wait for any event, in seconds. Only a failing test waits this long.
PATIENCE = 60


def eventually(condition, what):
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)
    return value


def patiently(call):
    """Repeats a call after temporary errors, which a busy machine can cause."""

    def attempt():
        try:
            return [call()]
        except hansa.HansaError as error:
            if not error.temporary:
                raise
            print(error)

    return eventually(attempt, "a call to succeed")[0]


def program_environment(*paths):
    """The environment of a test program. HANSA_OLDEST can name a directory with older dependencies of the SDK."""
    paths = [*map(str, paths), *filter(None, [os.environ.get("HANSA_OLDEST")])]
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join(paths)}
    return environment | {
        name: it for name, it in os.environ.items() if name.startswith("PYTHON") and name != "PYTHONPATH"
    }


def reserve_port():
    """Returns a socket that holds a port without listening. It refuses connections until a node also binds the port."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


def topology(regions, keyspaces):
    """Returns a topology with one node per region, with the same placeholders as the conformance suite."""
    text = 'cluster_id = "test"\nepoch = 1\n'
    for region in regions:
        node = f"{region}-1"
        addresses = f'peer_address = "{{peer:{node}}}", client_address = "{{client:{node}}}"'
        text += f'[[regions]]\nname = "{region}"\nnodes = [{{ name = "{node}", {addresses} }}]\n'
    return text + "".join(
        f'[[keyspaces]]\nname = "{name}"\ntype = "{kind}"\nshards = 1\n' for name, kind in keyspaces.items()
    )


class Cluster(contextlib.AbstractContextManager):
    """A cluster with one node per region. Its methods name a node by its region."""

    def __init__(self, directory, template, *, engine="memory", secure=False):
        assert "HANSA_BINARY" in os.environ, "set HANSA_BINARY to the path of the hansa program"
        self.binary = Path(os.environ["HANSA_BINARY"]).resolve()
        self.directory = directory
        self.engine = engine
        self.secure = secure
        self.regions = re.findall(r"\{client:([\w-]+)-1\}", template)
        self.ports = {name: reserve_port() for name in re.findall(r"\{(\w+:[\w-]+)\}", template)}
        self.processes = {}
        # The developer's own settings and contexts must not reach the nodes or the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        (directory / "topology.toml").write_text(re.sub(r"\{(\w+:[\w-]+)\}", lambda it: self.address(it[1]), template))

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            if self.secure:
                self.run("certs", "create", "certs")
            for region in self.regions:
                self.start(region)
            for region in self.regions:
                self.wait_until_ready(region)
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        for region in list(self.processes):
            self.kill(region)
        for holder in self.ports.values():
            holder.close()
        for log in self.directory.glob("*.log"):
            print(f"--- the end of {log.name}", *log.read_text().splitlines()[-10:], sep="\n")

    def address(self, name):
        return f"127.0.0.1:{self.ports[name].getsockname()[1]}"

    def url(self, region):
        return f"{'https' if self.secure else 'http'}://{self.address(f'client:{region}-1')}"

    def certs(self, user=None):
        return hansa.Certs(self.directory / "certs", user) if self.secure else None

    def run(self, *arguments):
        """Runs a command. Repeats it after exit code 3 or 5, with which a busy cluster has applied nothing."""

        def attempt():
            command = [self.binary, *arguments]
            done = subprocess.run(command, cwd=self.directory, env=self.environment, capture_output=True, check=False)
            print(done.stderr.decode(), end="")
            return done.returncode not in (3, 5) and done

        done = eventually(attempt, f"the command {arguments}")
        assert done.returncode == 0
        return done.stdout.decode()

    def start(self, region):
        node = f"{region}-1"
        command = [self.binary, "serve", "--node", node, "--data-dir", node, "--engine", self.engine]
        command += ["--listen", self.address(f"client:{node}"), "--peer-listen", self.address(f"peer:{node}")]
        command += ["--metrics-listen", "off", "--certs", "certs" if self.secure else "off"]
        with open(self.directory / f"{node}.log", "ab") as log:
            self.processes[region] = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self, region):
        process = self.processes.pop(region)
        process.kill()
        process.wait()

    def wait_until_ready(self, region):
        """Waits until the node completes a strong write to the keyspace `registers`."""

        def is_ready():
            assert self.processes[region].poll() is None, f"the node in {region} has exited"
            try:
                return client.put("registers", f"ready/{region}", "", level="strong")
            except hansa.HansaError:
                return None

        with hansa.Client(self.url(region), certs=self.certs("root"), timeout=10, connect_timeout=PATIENCE) as client:
            eventually(is_ready, f"the node in {region}")
