"""Checks certificates and CRLs with pkilint (RFC 5280) and with OpenSSL in strict mode.

usage: check_company_pki.py UNIX_TIME DIRECTORY...

Each directory has chain.pem, from the issuer to the root, the leaves valid.pem and revoked.pem, and the CRLs empty.crl
and full.crl, of which only the second lists revoked.pem. Prints the number of directories checked. The `pki` acceptance
suite also runs this script.
"""
import contextlib
import io
import json
import pathlib
import subprocess
import sys

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from pkilint.bin import lint_crl, lint_pkix_cert, lint_pkix_signer_signee_cert_chain

# RFC 5280 §4.2.1.6 leaves wildcards to applications. RFC 9525 §6.3 defines them for TLS.
WILDCARD = 'Invalid domain name syntax: "*.'


def lint(linter, *arguments):
    with contextlib.redirect_stdout(io.StringIO()) as report:
        linter.main(["lint", "-s", "WARNING", "-f", "JSON", *map(str, arguments)])
    for result in json.loads(report.getvalue())["results"]:
        for finding in result["finding_descriptions"]:
            assert (finding["message"] or "").startswith(WILDCARD), f"{arguments}: {finding}"


def verify(case, leaf, crl):
    extensions = x509.load_pem_x509_certificate((case / leaf).read_bytes()).extensions
    usages = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    purpose = "sslserver" if x509.ExtendedKeyUsageOID.SERVER_AUTH in usages else "sslclient"
    command = ["openssl", "verify", "-x509_strict", "-auth_level", "2", "-purpose", purpose, "-attime", sys.argv[1]]
    command += ["-trusted", "root.pem", "-untrusted", "chain.pem", "-crl_check", "-CRLfile", crl, leaf]
    return subprocess.run(command, cwd=case, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout


for case in map(pathlib.Path, sys.argv[2:]):
    chain = x509.load_pem_x509_certificates((case / "chain.pem").read_bytes())
    (case / "issuer.pem").write_bytes(chain[0].public_bytes(Encoding.PEM))
    (case / "root.pem").write_bytes(chain[-1].public_bytes(Encoding.PEM))
    if len(chain) == 1:
        lint(lint_pkix_cert, case / "root.pem")
    for leaf in ("valid.pem", "revoked.pem"):
        lint(lint_pkix_cert, case / leaf)
        lint(lint_pkix_signer_signee_cert_chain, case / "issuer.pem", case / leaf)
    for crl in ("empty.crl", "full.crl"):
        lint(lint_crl, "-t", "CRL", "-p", "PKIX", case / crl)
    for leaf, crl, expected in [
        ("valid.pem", "full.crl", "valid.pem: OK"),
        ("revoked.pem", "empty.crl", "revoked.pem: OK"),
        ("revoked.pem", "full.crl", "certificate revoked"),
    ]:
        output = verify(case, leaf, crl)
        assert expected in output, f"{case}: {output}"
print(len(sys.argv[2:]))
