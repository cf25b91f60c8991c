"""A web service with a module-level client that is used before the workers are forked."""

import os

from common import KEY, connect

client = connect()
client.increment("counters", KEY, sort="startups")


def app(_, start_response):
    total = client.increment("counters", KEY, sort="hits").total
    start_response("200 OK", [])
    return [f"{os.getpid()} {total}".encode()]
