"""uvicorn closes a connection after an unhandled exception without announcing it. No other client's POST is lost."""

from harness import APPS, Lab, Results, count, parallel, request


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["uvicorn", "--host", pod.ip, "--port", pod.port, "--app-dir", APPS, "asgi_app:app"])

    def client(_number: int) -> list[str]:
        return [f"{path} {request(service.address(), 'POST', path, b'order').status}" for path in ["/raise", "/", "/", "/"] * 25]

    return {"statuses": count(status for batch in parallel(client, range(6)) for status in batch)}
