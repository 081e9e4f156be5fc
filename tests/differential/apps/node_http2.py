"""Runs the h2c server and client that are written with Node's `http2`."""

import json
from collections.abc import Mapping, Sequence

from harness import APPS, Lab

SERVER = ["node", APPS / "http2_server.js"]


def send(lab: Lab, addresses: Sequence[str], requests: Sequence[Mapping[str, object]]) -> list[str]:
    """Opens one connection per address, and sends all requests on each. Returns "STATUS BODY" or the error of each."""
    connections = [{"address": address, "requests": requests} for address in addresses]
    return list(lab.run_json(["node", APPS / "http2_client.js", json.dumps(connections)]))
