"""Watches the Workload API with py-spiffe, and prints the X.509 context as one JSON line initially and on each update.

Connects to SPIFFE_ENDPOINT_SOCKET. Exits when standard input is closed.
"""
import json
import sys
import threading

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from spiffe import WorkloadApiClient

output_lock = threading.Lock()


def public_key_der(key):
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def print_context(context):
    svid = context.default_svid
    bundle = context.x509_bundle_set.get_bundle_for_trust_domain(svid.spiffe_id.trust_domain)
    line = {
        "spiffe_id": str(svid.spiffe_id),
        "serial": format(svid.leaf.serial_number, "x"),
        "key_matches": public_key_der(svid.private_key.public_key()) == public_key_der(svid.leaf.public_key()),
        "authorities": len(bundle.x509_authorities),
    }
    with output_lock:
        print(json.dumps(line), flush=True)


def print_error(error):
    with output_lock:
        print(json.dumps({"error": repr(error)}), flush=True)


with WorkloadApiClient() as client:
    stream = client.stream_x509_contexts(on_success=print_context, on_error=print_error)
    sys.stdin.read()
    stream.cancel()
