"""Validates OCSF events, one per line on standard input, against the schema that each declares. Prints their number."""

import functools
import json
import sys

from jsonschema import Draft202012Validator
from ocsf_json_schema import OcsfJsonSchemaEmbedded, get_ocsf_schema


@functools.cache
def validator(version, class_uid, profiles):
    schema = OcsfJsonSchemaEmbedded(get_ocsf_schema(version=version))
    name = schema.lookup_class_name_from_uid(class_uid=class_uid)
    return Draft202012Validator(schema.get_class_schema(class_name=name, profiles=list(profiles)))


count = 0
for count, line in enumerate(sys.stdin, start=1):
    event = json.loads(line)
    metadata = event["metadata"]
    errors = validator(metadata["version"], event["class_uid"], tuple(metadata.get("profiles", ()))).iter_errors(event)
    problems = [f"{error.json_path}: {error.message}" for error in errors]
    # The JSON schema does not relate these fields.
    if event["type_uid"] != event["class_uid"] * 100 + event["activity_id"]:
        problems.append("type_uid does not match class_uid and activity_id")
    if problems:
        sys.exit("\n".join([*problems, line]))
print(count)
