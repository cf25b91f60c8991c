"""Large requests to all three APIs through nginx, with the configuration in deploy/."""

import http.client
import json
import shutil
import socket
import ssl
import subprocess
from pathlib import Path

import pytest
from nodes import PATIENCE, Cluster, eventually
from support import create_table, item, outcome, read

CONFIGURATION = Path(__file__).parents[3] / "deploy/nginx/hansa.conf"
PORTS = {"client": "7101", "http": "9464", "dynamodb": "8001"}
KEYSPACE = "tables-eu"
# The largest value. A request with it exceeds nginx's default limit.
VALUE = "v" * 2**20
RULES = """
roles.owner = [{ may = ["read", "write", "tables"] }]
users.owner = { roles = ["owner"] }
"""


def start_proxy(cluster, nginx):
    """Changes only the addresses, the name and the paths in the configuration. The proxy presents the node's certificate."""
    text = CONFIGURATION.read_text()
    for service, port in PORTS.items():
        proxy = cluster.address("proxy", service)
        text = text.replace(f"10.1.0.10:{port}", cluster.address("eu", service)).replace(f"10.1.0.5:{port}", proxy)
        text = text.replace(f" {port} hansa_", f" {proxy.split(':')[1]} hansa_")
    text = text.replace("/etc/nginx/hansa/proxy", "certs/eu-1").replace("/etc/nginx/hansa", "certs")
    text = text.replace("db.example.com", "localhost")
    assert "10.1.0." not in text
    temporary = "".join(f"{it}_temp_path nginx;" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    path = cluster.directory / "nginx.conf"
    path.write_text(
        f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {temporary}\n{text}}}"
    )
    process = subprocess.Popen([nginx, "-p", cluster.directory, "-e", "stderr", "-c", path], env=cluster.environment)
    cluster.callback(process.wait)
    cluster.callback(process.kill)

    def is_listening():
        assert process.poll() is None, "nginx has exited"
        host, port = cluster.address("proxy", "dynamodb").split(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    eventually(is_listening, "nginx")


def check_grpc(cluster, token):
    (cluster.directory / "value").write_text(VALUE)
    # The command line prefers this file to the certificate of root.
    (cluster.directory / "certs/token").touch(0o600)
    (cluster.directory / "certs/token").write_text(token)
    options = ["--endpoint", cluster.url("proxy", "client"), "--level", "strong"]
    cluster.run("kv", "put", KEYSPACE, "grpc", "--file", "value", *options)
    assert VALUE in cluster.run("kv", "get", KEYSPACE, "grpc", *options).stdout


def check_http(cluster, token):
    trust = ssl.create_default_context(cafile=cluster.directory / "certs/ca.crt")

    def send(method, path, body=None):
        connection = http.client.HTTPSConnection(cluster.address("proxy", "http"), context=trust, timeout=PATIENCE)
        cluster.callback(connection.close)
        connection.request(method, path, body, {"authorization": f"Bearer {token}", "content-type": "application/json"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return response

    events = send("GET", f"/v1/changes/{KEYSPACE}?from=now")
    options = {"level": "strong", "deadline_ms": 60_000}
    send("POST", "/v1/kv/put", json.dumps({"keyspace": KEYSPACE, "key": "http", "value": VALUE, "options": options}))
    eventually(lambda: VALUE in events.readline().decode(), "the server-sent event")


def check_dynamodb(client, key):
    table = create_table(client)
    items = [key | item(r=number, value=VALUE[:300_000]) for number in range(4)]
    reply = client.batch_write_item(RequestItems={table: [{"PutRequest": {"Item": it}} for it in items]})
    assert not reply["UnprocessedItems"]
    assert read(client, table, key) == items[0]


def test_proxy_passes_large_requests_to_every_api(tmp_path, key, capsys):
    nginx = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if not nginx:
        with capsys.disabled():
            print("\nnot run: the test of the reverse proxy: nginx is missing")
        pytest.skip("nginx is missing")
    with Cluster(tmp_path, secure=True, regions=("eu",), serves_http=True) as cluster:
        (tmp_path / "access.toml").write_text(RULES)
        cluster.run("access", "apply", "access.toml", "--yes")
        token = cluster.run("access", "token", "owner").stdout.strip()
        variables = dict(it.split("=", 1) for it in cluster.run("access", "key", "owner").stdout.split())
        keys = variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"]
        eventually(lambda: outcome(cluster.client("eu", keys=keys).list_tables) == "OK", "the access key")
        start_proxy(cluster, nginx)

        check_grpc(cluster, token)
        check_http(cluster, token)
        check_dynamodb(cluster.client("proxy", keys=keys), key)
