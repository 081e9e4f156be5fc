"""Clients that send a request target without validating or encoding it. They reuse a connection until an error occurs."""

import http.client
import socket
from collections.abc import Iterable, Iterator

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from harness import WAIT_TIMEOUT

NO_RESPONSE = 0
# Fewer than any server's limit, so that no server closes a connection between two requests.
REQUESTS_PER_CONNECTION = 50


class Http1:
    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self.is_reusable = True

    def get(self, target: bytes) -> int:
        self._stream.sendall(b"GET " + target + b" HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        with http.client.HTTPResponse(self._stream) as response:
            response.begin()
            response.read()
            self.is_reusable = not response.will_close
            return response.status


class Http2:
    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self.is_reusable = True
        config = h2.config.H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False)
        self._connection = h2.connection.H2Connection(config)
        self._connection.initiate_connection()

    def get(self, target: bytes) -> int:
        stream_id, status = self._connection.get_next_available_stream_id(), NO_RESPONSE
        headers = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"shop.test"), (b":path", target)]
        self._connection.send_headers(stream_id, headers, end_stream=True)
        for event in self._events():
            if isinstance(event, h2.events.ResponseReceived):
                status = int(dict(event.headers)[b":status"])
            elif isinstance(event, h2.events.DataReceived):
                self._connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset) and event.stream_id == stream_id:
                return status
            elif isinstance(event, h2.events.ConnectionTerminated):
                break
        self.is_reusable = False
        return status

    def _events(self) -> Iterator[h2.events.Event]:
        self._stream.sendall(self._connection.data_to_send())
        while data := self._stream.recv(65_536):
            yield from self._connection.receive_data(data)
            self._stream.sendall(self._connection.data_to_send())


Protocol = type[Http1] | type[Http2]


def statuses(protocol: Protocol, address: str, targets: Iterable[str]) -> dict[str, int]:
    """Sends a GET for each target. A timeout is raised, and any other error gives `NO_RESPONSE`."""
    ip, port = address.split(":")
    pending, results = list(targets), {}
    while pending:
        with socket.create_connection((ip, int(port)), WAIT_TIMEOUT) as stream:
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client = protocol(stream)
            for _ in range(min(len(pending), REQUESTS_PER_CONNECTION)):
                target = pending.pop()
                try:
                    status = client.get(target.encode("latin-1"))
                except (ConnectionError, http.client.HTTPException, h2.exceptions.ProtocolError):
                    status = NO_RESPONSE
                results[target] = status
                if status in (NO_RESPONSE, 400) or not client.is_reusable:
                    break
    return results
