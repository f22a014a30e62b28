"""Checks certificates, CRLs and OCSP responses with zlint and pkilint."""

import base64
import json
import re
import tempfile
from pathlib import Path

from . import tools
from .process import run

PEM_BLOCK = re.compile(rb"-----BEGIN (CERTIFICATE|X509 CRL)-----(.*?)-----END", re.DOTALL)
PEM_SUFFIXES = {b"CERTIFICATE": ".crt", b"X509 CRL": ".crl"}
# These rules are for publicly trusted CAs. The RFCs and zlint's community rules remain.
PUBLIC_CA_RULES = "CABF_BR,CABF_CS_BR,CABF_SMIME_BR,CABF_EV,Mozilla,Apple,Chrome,ETSI_ESI"


def lint(*files, allow=()):
    """Fails on a warning or an error of either linter, unless its code is in `allow`.

    A PEM file may hold several certificates and CRLs. The name of a DER file ends in .crt, .crl or .ocsp.
    """
    with tempfile.TemporaryDirectory() as directory:
        documents = []
        for file in map(Path, files):
            content = file.read_bytes()
            blocks = [(PEM_SUFFIXES[label], base64.b64decode(text)) for label, text in PEM_BLOCK.findall(content)]
            for suffix, der in blocks or [(file.suffix, content)]:
                documents.append(Path(directory, f"{len(documents)}-{file.parent.name}-{file.stem}{suffix}"))
                documents[-1].write_bytes(der)
        assert documents, "there is nothing to lint"
        findings = run(*tools.pkilint(), *documents, timeout=900).splitlines()
        reports = run(tools.zlint(), "-format", "der", "-excludeSources", PUBLIC_CA_RULES, *documents).splitlines()
    for document, report in zip(documents, reports, strict=True):
        for code, outcome in json.loads(report).items():
            if outcome["result"] in ("warn", "error", "fatal"):
                findings.append(f"{document.name}: zlint: {code}: {outcome.get('details', '')}")
    findings = [finding for finding in findings if finding.split(": ")[2] not in allow]
    assert not findings, "\n".join(findings)
