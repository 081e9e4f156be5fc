"""MinIO accepts mc's uploads, which sign the headers and each chunk, and refuses a wrong key.

There is one pod, because the pods would not share their objects.
"""

import json

from harness import Lab, Results, request

OBJECTS = {"empty": "", "a b+c%&é": "0123456789" * 20_000, "multipart": "0123456789" * 2_000_000}
SETTINGS = {"MINIO_ROOT_USER": "user", "MINIO_ROOT_PASSWORD": "password", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}


def run(lab: Lab) -> Results:
    address = lab.deploy(
        lambda pod: ["minio", "server", "--quiet", "--certs-dir", "certs", "--address", pod.address, "data"],
        pods=1,
        env=lambda pod: SETTINGS,
        ready=lambda pod: request(pod.address, path="/minio/health/cluster").status == 200,
    ).address()
    env = {"MC_HOST_s3": f"http://user:password@{address}", "MC_HOST_wrong": f"http://user:wrong-password@{address}"}
    mc = ["mc", "--config-dir", lab.directory / "mc"]
    lab.run([*mc, "mb", "s3/bucket"], env)
    for name, content in OBJECTS.items():
        (lab.directory / name).write_text(content)
        lab.run([*mc, "cp", name, f"s3/bucket/{name}"], env)
    refusal = lab.run([*mc, "--json", "cp", "multipart", "wrong/bucket/refused"], env, check=False).stdout
    return {
        "is_intact": {name: lab.run([*mc, "cat", f"s3/bucket/{name}"], env).stdout == OBJECTS[name] for name in OBJECTS},
        "range": lab.run([*mc, "cat", "--tail", 7, "s3/bucket/multipart"], env).stdout,
        "wrong_key": json.loads(refusal.splitlines()[-1])["error"]["cause"]["error"]["Code"],
    }
