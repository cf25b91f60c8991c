"""TLS, client certificates and tokens, against a real node with access rules."""

import asyncio
import re
import socket

import pytest

import hansa
from cluster import PATIENCE, Cluster, eventually, patiently, topology

RULES = """
[[roles.shop]]
may = ["read", "write"]
prefix = "shop/"

[users.checkout]
roles = ["shop"]

[users.rotating]
roles = ["shop"]
"""
SETTINGS = {"timeout": PATIENCE, "connect_timeout": PATIENCE}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("secure"), topology(["eu"], {"registers": "register"}), secure=True
    ) as cluster:
        cluster.run("certs", "user", "certs", "checkout")
        (cluster.directory / "access.toml").write_text(RULES)
        access(cluster, "apply", "access.toml", "--yes")
        yield cluster


def access(node, *arguments):
    return node.run("access", "--endpoint", node.url("eu"), "--certs", "certs", "--timeout", "60s", *arguments)


def reason(client, key="shop/a"):
    """Returns the reason for which a read fails, or `OK`."""
    try:
        patiently(lambda: client.get("registers", key))
    except hansa.DeniedError as error:
        return error.reason
    return "OK"


def wait_for(expected, client, key="shop/a"):
    """New rules take effect shortly after the command that changes them."""
    eventually(lambda: reason(client, key) == expected, expected)


def test_client_certificate_identifies_the_user(node):
    with hansa.Client(node.url("eu"), certs=node.certs("checkout"), **SETTINGS) as client:
        wait_for("ACCESS_DENIED", client, "other")
        client.put("registers", "shop/a", "one")
        assert client.get("registers", "shop/a").value == b"one"


def test_client_without_valid_credentials_is_rejected(node):
    for token in (None, "wrong"):
        with hansa.Client(node.url("eu"), certs=node.certs(), token=token, **SETTINGS) as client:
            wait_for("UNAUTHENTICATED", client)


def test_token_identifies_the_user(node):
    token = access(node, "token", "checkout")
    with hansa.Client(node.url("eu"), certs=node.certs(), token=token, **SETTINGS) as client:
        wait_for("OK", client)
        assert reason(client, "other") == "ACCESS_DENIED"

    async def with_callback():
        async with hansa.AsyncClient(node.url("eu"), certs=node.certs(), token=lambda: token, **SETTINGS) as client:
            await client.put("registers", "shop/b", "one")

    asyncio.run(with_callback())


def test_token_is_replaced_without_a_failed_call(node, tmp_path):
    def connect(**token):
        return hansa.Client(node.url("eu"), certs=node.certs(), **token, **SETTINGS)

    def token_ids():
        return set(re.findall(r"^#.*\b([0-9a-f]{8})\b", access(node, "show"), re.MULTILINE))

    other_ids, old = token_ids(), access(node, "token", "rotating")
    with connect(token=old) as fixed:
        wait_for("OK", fixed)
        (old_id,) = token_ids() - other_ids
        (tmp_path / "token").write_text(old)
        with connect(token_file=tmp_path / "token") as rotating:
            (tmp_path / "token").write_text(access(node, "token", "rotating"))
            access(node, "token", "rotating", "--revoke", old_id)
            wait_for("UNAUTHENTICATED", fixed)
            rotating.put("registers", "shop/c", "one")


def test_node_from_another_authority_is_not_trusted(node):
    node.run("certs", "create", "other")
    with (
        hansa.Client(node.url("eu"), certs=hansa.Certs(node.directory / "other"), **SETTINGS) as client,
        pytest.raises(hansa.UnreachableError, match="(?i)certificate"),
    ):
        client.get("registers", "shop/a")


def test_node_must_have_a_certificate_for_the_host(node, monkeypatch):
    async def resolve(_, port):
        return [(socket.AF_INET, ("127.0.0.1", port))]

    monkeypatch.setattr("hansa._dial._resolve", resolve)
    with (
        hansa.Client(
            node.url("eu").replace("127.0.0.1", "other.invalid"), certs=node.certs("root"), **SETTINGS
        ) as client,
        pytest.raises(hansa.UnreachableError, match="mismatch"),
    ):
        client.get("registers", "shop/a")


def test_discovery_needs_the_status_permission(node):
    with hansa.Client(node.url("eu"), certs=node.certs("checkout"), **SETTINGS) as client:
        wait_for("ACCESS_DENIED", client, "other")
    with pytest.raises(hansa.DeniedError, match="ACCESS_DENIED"):
        hansa.Client(node.url("eu"), certs=node.certs("checkout"), discover=True, **SETTINGS)
    hansa.Client(node.url("eu"), certs=node.certs("root"), discover=True, **SETTINGS).close()


def test_unusable_credentials_fail_at_once(node, tmp_path):
    (tmp_path / "ca.crt").touch()
    for settings, problem in (
        ({}, "no certificates"),
        ({"certs": hansa.Certs(tmp_path)}, "not a PEM file"),
        ({"certs": node.certs("missing")}, "missing.key"),
        ({"certs": node.certs(), "token": "two words"}, "invalid token"),
        ({"certs": node.certs(), "token": lambda: 1 / 0}, "callback failed"),
        ({"certs": node.certs(), "token_file": tmp_path / "absent"}, "token file"),
    ):
        with pytest.raises(hansa.InvalidError, match=problem):
            hansa.Client(node.url("eu"), **settings, **SETTINGS)


def test_token_is_not_sent_in_plain_text():
    # This constructor only checks its arguments. It does not connect.
    with pytest.raises(hansa.InvalidError, match="plain text"):
        hansa.AsyncClient("http://node.invalid:1", token="secret")
