"""Validates a file against the strict CycloneDX 1.6 schema, and exits with 1 if it is invalid."""

import sys
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

if error := JsonStrictValidator(SchemaVersion.V1_6).validate_str(Path(sys.argv[1]).read_text(encoding="utf-8")):
    sys.exit(f"invalid CycloneDX: {str(error)[:2000]}")
