"""Runs the XML test cases of the KMIP profiles.

A response must have the fields of the case's, in their order and with their types and values. These are the only
exceptions, all from "Permitted Test Case Variations" (KMIP Profiles §4.1):

1. The server chooses identifiers, and the material and digest of a key that it generates. Each must then stay the same.
2. The server chooses the time stamp and the dates that the request does not set. They must be the time of the run.
3. `Result Message` may be missing or have any text.
4. An `Attribute Index` of zero may be missing.
5. Attributes may come in any order, and Get Attribute List may name more of them.
6. `Random Number Generator` describes the server's own generator, so it needs only its algorithm.
"""

import functools
import operator
import re
import time
from datetime import datetime
from xml.etree import ElementTree

from . import kmip_tools, ttlv
from .ttlv import Item

GENERATED = ("KEY_MATERIAL", "DIGEST_VALUE")
# The seconds by which the cluster's time may lag.
CLOCK_TOLERANCE = 5


def find(name):
    """The files of a case, such as `SKLC-M-1`, by minor version."""
    pattern = name.replace("-", "[-_]") + r"[-_]1([0-4])[-_.]"
    found = {}
    for path in sorted(kmip_tools.oasis_cases().glob("v1.*/*.xml")):
        if match := re.match(pattern, path.name):
            found.setdefault(int(match[1]), path)
    return found


def run_case(client, path):
    """Sends the requests of a case on one connection. Raises `AssertionError` at the first wrong response."""
    case, messages = _Case(), list(ElementTree.parse(path).getroot())
    with client.session() as session:
        for number, (request, expected) in enumerate(zip(messages[::2], messages[1::2]), 1):
            actual = session.send(ttlv.encode(case.resolve(_parse(request))))
            if difference := case.compare(_parse(expected), actual):
                raise AssertionError(f"{path.name}, response {number}: {difference}\n{actual}")


class _Case:
    def __init__(self):
        self._started = time.time()
        # The server's values, by the placeholder or example that stands for them.
        self._chosen = {}
        # The values that the requests have set, and which the server therefore does not choose.
        self._sent = set()

    def resolve(self, item):
        """Replaces the placeholders of a request."""
        value = item.value
        if item.type == "Structure":
            value = tuple(map(self.resolve, value))
        elif _is_placeholder(value):
            if value.startswith("$NOW"):
                self._chosen[value] = int(time.time()) + int(value.removeprefix("$NOW") or 0)
            value = self._chosen[value]
        else:
            self._sent.add(value)
        return Item(item.tag, item.type, value)

    def compare(self, expected, actual, operation=None):
        """Returns the first difference, or None."""
        if (expected.tag, expected.type) != (actual.tag, actual.type):
            return f"expected {expected} ({expected.type}), got {actual} ({actual.type})"
        if expected.type != "Structure":
            return None if self._allows(expected, actual.value) else f"expected {expected}, got {actual}"
        if expected.all("RNG_ALGORITHM"):
            return None if actual.all("RNG_ALGORITHM") else f"expected a generator, got {actual}"
        operation = next(iter(expected.values("OPERATION")), operation)
        wanted, found = _normalize(expected), _normalize(actual)
        if operation == "GET_ATTRIBUTE_LIST":
            found = [field for field in found if field.tag != "ATTRIBUTE_NAME" or field in wanted]
        if len(wanted) != len(found):
            return f"expected {wanted}, got {found}"
        return next(filter(None, (self.compare(*pair, operation) for pair in zip(wanted, found))), None)

    def _allows(self, expected, value):
        example = expected.value
        if example in self._sent and not _is_placeholder(example):
            return value == example
        if expected.type == "DateTime":
            offset = int(example.removeprefix("$NOW") or 0) if _is_placeholder(example) else 0
            return self._started - CLOCK_TOLERANCE <= value - offset <= time.time() + 1
        if _is_placeholder(example) or (expected.tag in GENERATED and len(value) == len(example)):
            return self._chosen.setdefault(example, value) == value
        return value == example


def _normalize(structure):
    """The fields of a structure without the optional ones, and with its attributes sorted."""
    optional = lambda field: field.tag == "RESULT_MESSAGE" or (field.tag, field.value) == ("ATTRIBUTE_INDEX", 0)
    fields = [field for field in structure.value if not optional(field)]
    if structure.tag != "RESPONSE_PAYLOAD":
        return fields
    name = lambda field: field["ATTRIBUTE_NAME"] if field.tag == "ATTRIBUTE" else field.value
    is_attribute = lambda field: field.tag in ("ATTRIBUTE", "ATTRIBUTE_NAME")
    attributes = iter(sorted(filter(is_attribute, fields), key=name))
    return [next(attributes) if is_attribute(field) else field for field in fields]


def _is_placeholder(value):
    return isinstance(value, str) and value.startswith("$")


def _parse(element, parent=None):
    """Converts the XML encoding (KMIP Profiles 1.4 §5.4). A placeholder, such as `$NOW`, stays a string."""
    tag, type, text = ttlv.member("Tags", element.tag).name, element.get("type", "Structure"), element.get("value")
    subject = parent[0].get("value") if tag == "ATTRIBUTE_VALUE" else tag
    if type == "Structure":
        value = tuple(_parse(child, element) for child in element)
    elif type == "TextString" or _is_placeholder(text):
        value = text
    elif type == "Enumeration":
        value = ttlv.member(subject, text).name
    elif type == "Boolean":
        value = text == "true"
    elif type == "ByteString":
        value = bytes.fromhex(text)
    elif type == "DateTime":
        value = int(datetime.fromisoformat(text).timestamp())
    elif text[0].isalpha():
        value = functools.reduce(operator.or_, (ttlv.member(subject, bit).value for bit in text.split()))
    else:
        value = int(text, 0)
    return Item(tag, type, value)
