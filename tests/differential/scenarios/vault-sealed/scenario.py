"""Vault stores a secret, and can be unsealed after it has answered many requests with 503.

There is one pod, because its storage is in memory.
"""

import json

from harness import Lab, Pod, Results, count, request


def run(lab: Lab) -> Results:
    def server(pod: Pod) -> list[object]:
        return ["vault", "server", "-config", lab.render("vault.hcl", address=pod.address)]

    address = lab.deploy(server, pods=1).address()
    env = {"VAULT_ADDR": f"http://{address}", "VAULT_FORMAT": "json", "VAULT_MAX_RETRIES": 0, "HOME": lab.directory}
    keys = lab.run_json(["vault", "operator", "init", "-key-shares=1", "-key-threshold=1"], env)
    env["VAULT_TOKEN"], token = keys["root_token"], {"X-Vault-Token": keys["root_token"]}
    unseal = ["vault", "operator", "unseal", *keys["unseal_keys_hex"]]
    lab.run(unseal, env)
    lab.run(["vault", "secrets", "enable", "kv"], env)
    lab.run(["vault", "write", "kv/large", "value=-"], env, stdin="x" * 500_000)
    secret = lab.run_json(["vault", "read", "kv/large"], env)
    listed = request(address, "LIST", "/v1/kv", headers=token)
    lab.run(["vault", "operator", "seal"], env)
    refusals = [request(address, path="/v1/kv/large", headers=token) for _ in range(30)]
    lab.run(unseal, env)
    return {
        "secret_length": len(secret["data"]["value"]),
        "listed": json.loads(listed.body)["data"]["keys"],
        "while_sealed": count(f"{refusal.status} {json.loads(refusal.body)['errors'][0]}" for refusal in refusals),
        "after_unseal": request(address, path="/v1/kv/large", headers=token).status,
    }
