"""Validates each YAML file against the JSON Schema that its first line names, as an editor does."""

import json
import sys
from pathlib import Path

import yaml
from jsonschema import Draft7Validator

for path in map(Path, sys.argv[1:]):
    text = path.read_text()
    _, reference = text.splitlines()[0].split("# yaml-language-server: $schema=")
    schema = json.loads((path.parent / reference).read_text())
    Draft7Validator.check_schema(schema)
    for document in yaml.safe_load_all(text):
        for error in Draft7Validator(schema).iter_errors(document):
            sys.exit(f"{path}: {[cause.message for cause in error.context or [error]]}")
