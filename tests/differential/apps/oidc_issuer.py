"""Runs `oidc_issuer.js` outside the mesh, with a private CA."""

import json
import ssl
from collections.abc import Sequence

import httpx
from harness import APPS, WAIT_TIMEOUT, Lab, is_listening, wait_until

ALLOW_LOOPBACK = "--jwks-allowed-ranges=127.0.0.0/8"
"""The option without which an agent does not dial these issuers."""
KEY_TYPES = {
    **dict.fromkeys(["RS256", "RS384", "RS512", "PS256"], ["RSA"]),
    "ES256": ["EC", "-pkeyopt", "ec_paramgen_curve:P-256"],
    "ES384": ["EC", "-pkeyopt", "ec_paramgen_curve:P-384"],
    "EdDSA": ["ED25519"],
}


class Issuer:
    def __init__(self, lab: Lab, port: int = 18443, redirect_uris: Sequence[str] = ("https://shop.test/callback",)) -> None:
        self._lab = lab
        self._address = f"{lab.client_ip}:{port}"
        self._redirect_uris = redirect_uris
        self._directory = lab.directory / f"issuer-{port}"
        self._directory.mkdir()
        self._keys: list[dict[str, str]] = []
        self.url = f"https://{self._address}"
        ca = self._create_certificate("ca", "-addext", "keyUsage=keyCertSign")
        extensions = ["-addext", f"subjectAltName=IP:{lab.client_ip}", "-addext", "basicConstraints=CA:FALSE"]
        self._tls = self._create_certificate("server", "-CA", ca["cert"], "-CAkey", ca["key"], *extensions)
        self.ca_file = self._directory / "ca.crt"
        self.ssl_context = ssl.create_default_context(cafile=self.ca_file)
        self._add_key("RS256")
        self.start()

    def start(self) -> None:
        config = {"url": self.url, "tls": self._tls, "keys": self._keys, "redirectUris": self._redirect_uris}
        self.process = self._lab.start(["node", APPS / "oidc_issuer.js", json.dumps(config)])
        wait_until("the issuer listens", lambda: is_listening(self._address))

    def stop(self) -> None:
        self.process.kill()

    def rotate(self, algorithm: str = "RS256", keep_old_keys: bool = True) -> None:
        """Restarts the issuer with a new signing key."""
        self._add_key(algorithm)
        if not keep_old_keys:
            del self._keys[1:]
        self.stop()
        self.start()

    def token(self, scope: str = "cart.read", audience: str = "cart") -> str:
        form = {"grant_type": "client_credentials", "scope": scope, "resource": f"urn:{audience}"}
        response = httpx.post(f"{self.url}/token", data=form, auth=("web", "secret"), verify=self.ssl_context, timeout=WAIT_TIMEOUT)
        return str(response.raise_for_status().json()["access_token"])

    def requirement(self, **fields: object) -> dict[str, object]:
        """The field `token` of an access rule."""
        return {"issuer": self.url, "audiences": ["cart"], "caBundle": self.ca_file.read_text(), **fields}

    def key_fetches(self) -> int:
        """How often the keys were fetched since the last start."""
        return self.process.output().count("GET /jwks")

    def _add_key(self, algorithm: str) -> None:
        kid = str(int(self._keys[0]["kid"]) + 1) if self._keys else "1"
        file = self._directory / f"{kid}.key"
        self._lab.run(["openssl", "genpkey", "-out", file, "-algorithm", *KEY_TYPES[algorithm]])
        self._keys.insert(0, {"kid": kid, "alg": algorithm, "file": str(file)})

    def _create_certificate(self, name: str, *options: str) -> dict[str, str]:
        key, cert = f"{self._directory}/{name}.key", f"{self._directory}/{name}.crt"
        new_key = ["-newkey", *KEY_TYPES["ES256"], "-noenc", "-keyout", key]
        self._lab.run(["openssl", "req", "-x509", "-subj", f"/CN={name}", "-out", cert, *new_key, *options])
        return {"key": key, "cert": cert}
