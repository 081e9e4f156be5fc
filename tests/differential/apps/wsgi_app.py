"""A WSGI application that echoes the request's body, and names its pod in the header `x-pod`."""

import os
from wsgiref.types import StartResponse, WSGIEnvironment


def application(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Length", str(len(body))), ("X-Pod", os.environ["POD_NAME"])])
    return [body]
