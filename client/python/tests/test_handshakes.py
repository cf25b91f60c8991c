"""The conformance suite's node versions, against fake nodes."""

import json

import pytest

import hansa
from cluster import CONFORMANCE

CASES = json.loads((CONFORMANCE / "handshakes.json").read_text())


@pytest.mark.parametrize(("version", "accepted"), [(it["version"], it["accepted"]) for it in CASES])
def test_handshake_accepts_only_supported_versions(fakes, connect, background, version, accepted):
    fakes.add("eu-1", version=version)
    call = background(connect().put, "k", "a", "v")
    if accepted:
        fakes.next().reply()
        call.result()
    else:
        with pytest.raises(hansa.InvalidError, match=r"NOT_SERVED.*0\.5\.0.*applied: no"):
            call.result()
        assert fakes.inbox.empty()


def test_call_skips_an_unsupported_node(fakes, connect, background):
    fakes.add("eu-1", version="0.4.0")
    fakes.add("us-1")
    call = background(connect().put, "k", "a", "v")
    fakes.next().reply()
    assert call.result().receipt.served_by == "us-1"
