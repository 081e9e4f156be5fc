"""gunicorn gets bodies in every framing of HTTP/1.1 unchanged, and its own refusal reaches the client."""

import random
from collections.abc import Iterable

from harness import APPS, Lab, Results, request


def run(lab: Lab) -> Results:
    service = lab.deploy(
        lambda pod: ["gunicorn", "--bind", pod.address, "--threads=4", "--no-control-socket", "--pythonpath", APPS, "wsgi_app"]
    )
    large = random.Random(1).randbytes(2_000_000)

    def echo(body: bytes | Iterable[bytes], expected: bytes, **headers: str) -> tuple[int | str, bool]:
        response = request(service.address(), "POST", "/", body, headers)
        return response.status, response.body == expected

    return {
        "empty": echo(b"", b""),
        "large": echo(large, large),
        "chunked": echo([large[:1], large[1:70_000], large[70_000:]], large),
        "expect_continue": echo(b"order", b"order", Expect="100-continue"),
        "oversized_header": request(service.address(), headers={"Cookie": "x" * 9000}).status,
    }
