"""Lints the certificates in PEM files, or presented by TLS servers, with pkilint (RFC 5280).

usage: lint_certificates.py (FILE.pem | HOST:PORT)...

Prints the number of certificates checked, or fails with the findings.
"""
import json
import os
import ssl
import subprocess
import sys

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

# False positives: a URI authority without a host is valid (RFC 3986 §3.2), and `localhost` is a valid name.
FALSE_POSITIVES = ("Invalid URI syntax: \"spiffe://", "Invalid domain name syntax: \"localhost\"")


def certificates(source):
    if os.path.exists(source):
        with open(source, "rb") as pem_file:
            return x509.load_pem_x509_certificates(pem_file.read())
    host, port = source.rsplit(":", 1)
    return [x509.load_pem_x509_certificate(ssl.get_server_certificate((host, int(port))).encode())]


def findings(certificate):
    command = [sys.executable, "-m", "pkilint.bin.lint_pkix_cert", "lint", "-s", "WARNING", "-f", "JSON", "/dev/stdin"]
    lint = subprocess.run(command, input=certificate.public_bytes(Encoding.PEM), stdout=subprocess.PIPE, check=False)
    for result in json.loads(lint.stdout)["results"]:
        for finding in result["finding_descriptions"]:
            if not (finding["message"] or "").startswith(FALSE_POSITIVES):
                yield f'{result["node_path"]}: {finding["code"]}: {finding["message"]}'


loaded = [(source, certificate) for source in sys.argv[1:] for certificate in certificates(source)]
problems = [f"{source}: {finding}" for source, certificate in loaded for finding in findings(certificate)]
if problems:
    sys.exit("\n".join(problems))
print(len(loaded))
