"""Autobahn's WebSocket conformance cases pass against Node's `ws`. Those for performance and compression are left out."""

import json

from harness import Lab, Results, parallel

# One client runs each list of cases.
SHARDS = [["1.*", "2.*", "3.*", "4.*"], ["5.*", "7.*", "10.*"], ["6.*"]]
# Whether a case is OK or NON-STRICT depends on how TCP segments arrive.
PASSED = {"OK", "NON-STRICT", "INFORMATIONAL"}


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["node", lab.source / "server.js"])

    def run_shard(index: int) -> dict[str, list[str]]:
        spec, reports = lab.directory / f"spec-{index}.json", lab.directory / f"reports-{index}"
        servers = [{"agent": "ws", "url": f"ws://{service.address()}"}]
        spec.write_text(json.dumps({"outdir": str(reports), "servers": servers, "cases": SHARDS[index]}))
        lab.run(["wstest", "--mode", "fuzzingclient", "--spec", spec])
        cases = json.loads((reports / "index.json").read_text())["ws"]
        return {case: [report["behavior"], report["behaviorClose"]] for case, report in cases.items()}

    outcomes = {case: outcome for shard in parallel(run_shard, range(len(SHARDS))) for case, outcome in shard.items()}
    return {
        "cases": len(outcomes),
        "failed": {case: outcome for case, outcome in outcomes.items() if not PASSED.issuperset(outcome)},
    }
