"""An ASGI application that echoes the request's body, and names its pod in the header `x-pod`.

/poll responds once the file `release` exists in the run's folder. /cached responds with 304 and a `Content-Length`.
/raise responds with 500 and then raises, as Starlette does after an unhandled exception.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Any

Message = dict[str, Any]


async def app(scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]) -> None:
    if scope["type"] != "http":
        return
    path, body, has_more = scope["path"], b"", True
    while has_more:
        message = await receive()
        body += message.get("body", b"")
        has_more = message.get("more_body", False)
    if path == "/poll":
        print("poll started", flush=True)
        while not os.path.exists("../release"):
            await asyncio.sleep(0.1)
    length = 1234 if path == "/cached" else len(body)
    headers = [(b"content-length", b"%d" % length), (b"x-pod", os.environb[b"POD_NAME"])]
    await send({"type": "http.response.start", "status": {"/cached": 304, "/raise": 500}.get(path, 200), "headers": headers})
    await send({"type": "http.response.body", "body": body})
    if path == "/raise":
        raise RuntimeError("the application failed on purpose")
