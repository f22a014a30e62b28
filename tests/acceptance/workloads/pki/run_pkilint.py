"""Lints certificates (.crt), CRLs (.crl) and OCSP responses (.ocsp) with pkilint, and prints one line per finding.

usage: run_pkilint.py DER_FILE...
"""

import contextlib
import io
import json
import pathlib
import re
import sys

from pkilint.bin import lint_crl, lint_ocsp_response, lint_pkix_cert

LINTERS = {".crt": [lint_pkix_cert], ".crl": [lint_crl, "-t", "CRL", "-p", "PKIX"], ".ocsp": [lint_ocsp_response]}
# pkilint accepts only the names of the web. RFC 5280 §4.2.1.6 also allows a host name with one label, and URIs of any
# scheme, and leaves wildcards to applications.
FALSE_POSITIVE = re.compile(r'Invalid (domain name syntax: "(\*\.[a-z0-9.-]+|[a-z0-9-]+)"|URI syntax: "spiffe://)')

for path in map(pathlib.Path, sys.argv[1:]):
    linter, *options = LINTERS[path.suffix]
    with contextlib.redirect_stdout(io.StringIO()) as report:
        linter.main(["lint", "-s", "WARNING", "-f", "JSON", *options, str(path)])
    for result in json.loads(report.getvalue())["results"]:
        for finding in result["finding_descriptions"]:
            if not FALSE_POSITIVE.match(finding["message"] or ""):
                print(f"{path.name}: pkilint: {finding['code']}: {finding['message']!r}")
