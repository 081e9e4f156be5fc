"""py-spiffe sends the socket's path as `:authority`, and gets its certificate from the sidecar's Workload API.

In the direct run, a grpcio server with a self-signed certificate serves the API.
"""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from harness import Lab, Results
from spiffe import WorkloadApiClient
from spiffe._proto import workload_pb2

SPIFFE_ID = "spiffe://east.test/ns/shop/sa/caller"


def self_signed_response() -> bytes:
    key, name, now = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=caller"), datetime.now(UTC)
    only_signatures = x509.KeyUsage(True, *[False] * 8)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(SPIFFE_ID)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(only_signatures, critical=True)
        .sign(key, SHA256())
        .public_bytes(Encoding.DER)
    )
    private_key = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    svid = workload_pb2.X509SVID(spiffe_id=SPIFFE_ID, x509_svid=certificate, x509_svid_key=private_key, bundle=certificate)
    return bytes(workload_pb2.X509SVIDResponse(svids=[svid]).SerializeToString())


def fetch(socket: Path) -> Results:
    with WorkloadApiClient(f"unix://{socket}") as client:
        svid = client.fetch_x509_svid()
    return {"path": svid.spiffe_id.path, "key_matches_certificate": svid.private_key.public_key() == svid.leaf.public_key()}


def run(lab: Lab) -> Results:
    if lab.mesh:
        return fetch(lab.mesh.workload_api)
    socket = lab.directory / "api.sock"
    methods = {"FetchX509SVID": grpc.unary_stream_rpc_method_handler(lambda *_: iter([self_signed_response()]))}
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("SpiffeWorkloadAPI", methods)])
    server.add_insecure_port(f"unix://{socket}")
    server.start()
    try:
        return fetch(socket)
    finally:
        server.stop(grace=None)
