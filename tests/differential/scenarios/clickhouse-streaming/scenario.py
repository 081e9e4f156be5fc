"""ClickHouse streams results, and reports a late error in the body."""

from harness import Lab, Response, Results, request


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["clickhouse-server", f"--config-file={lab.render('config.xml', ip=pod.ip, port=pod.port)}"])

    def query(sql: str) -> Response:
        return request(service.address(), "POST", "/", [sql.encode()])

    failed = query("SELECT number, throwIf(number = 400000) FROM system.numbers")
    return {
        "rows": query("SELECT number FROM numbers(500000)").body.count(b"\n"),
        "late_error": [failed.status, b"DB::Exception" in failed.body],
    }
