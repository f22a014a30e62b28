"""KMIP's tag-type-length-value encoding (KMIP 1.4 §9.1). The numbers of tags and enumerations are PyKMIP's.

`T.NAME_VALUE("orders")` builds an item. A tag or an enumeration's value has PyKMIP's name, such as `SYMMETRIC_KEY`.
"""

import functools
import re
from dataclasses import dataclass

from . import kmip_tools

# In the order of their codes, with the names that the XML encoding uses.
TYPES = "Structure Integer LongInteger BigInteger Enumeration Boolean TextString ByteString DateTime Interval".split()
NUMBER_BYTES = {"Integer": 4, "LongInteger": 8, "Enumeration": 4, "Boolean": 8, "DateTime": 8, "Interval": 4}


@dataclass(frozen=True)
class Item:
    """A field. A structure's value is a tuple of items, and a date's is the seconds since 1970."""

    tag: str
    type: str
    value: object

    def __repr__(self):
        return f"{self.tag}{self.value!r}" if self.type == "Structure" else f"{self.tag}={self.value!r}"

    def all(self, tag):
        return [field for field in self.value if field.tag == tag]

    def values(self, tag):
        return [field.value for field in self.all(tag)]

    def __getitem__(self, path):
        """The only field at a path of tags, such as `KEY_BLOCK/KEY_VALUE`, or its value unless it is a structure."""
        tag, _, rest = path.partition("/")
        found = self.all(tag)
        assert len(found) == 1, f"expected one {tag} in {self}"
        return found[0][rest] if rest else found[0] if found[0].type == "Structure" else found[0].value


class _Builder:
    def __getattr__(self, tag):
        return lambda *values: _build(tag, values, tag)


T = _Builder()


def attribute(name, *values):
    return T.ATTRIBUTE(T.ATTRIBUTE_NAME(name), _build("ATTRIBUTE_VALUE", values, name))


def encode(item, parent=None):
    value = item.value
    if item.type == "Enumeration" and isinstance(value, str):
        value = enumeration(_subject(item.tag, parent and parent.value))[value].value
    if item.type == "Structure":
        body = b"".join(encode(field, item) for field in value)
    elif item.type in NUMBER_BYTES:
        body = value.to_bytes(NUMBER_BYTES[item.type], "big", signed=value < 0)
    else:
        body = value.encode() if item.type == "TextString" else value
    return header(item.tag, item.type, len(body)) + body + bytes(-len(body) % 8)


def header(tag, type, length):
    number = enumeration("Tags")[tag].value
    return number.to_bytes(3, "big") + bytes([TYPES.index(type) + 1]) + length.to_bytes(4, "big")


def decode(data):
    """Decodes exactly one item. Fails on a wrong length, padding that is not zero, and an unknown tag or value."""
    (item,) = _decode_fields(data)
    return item


def enumeration(name):
    """PyKMIP's enumeration for a tag or an attribute, or None."""
    return _enumerations().get(_letters(name))


def member(name, value):
    """The member of an enumeration that has this name, in any spelling. XML spells `3DES` as `DES3`."""
    wanted = _letters(value).replace("DES3", "TRIPLEDES")
    found = [each for key, each in enumeration(name).__members__.items() if _letters(key) == wanted]
    assert found, f"{name} has no value {value}"
    return found[0]


def _build(tag, values, subject):
    if all(isinstance(value, Item) for value in values):
        return Item(tag, "Structure", values)
    (value,) = values
    text = "Enumeration" if enumeration(subject) else "TextString"
    return Item(tag, {bool: "Boolean", int: "Integer", bytes: "ByteString", str: text}[type(value)], value)


def _decode_fields(data):
    fields = []
    while data:
        tag, type = enumeration("Tags")(int.from_bytes(data[:3], "big")).name, TYPES[data[3] - 1]
        length = int.from_bytes(data[4:8], "big")
        end = 8 + length + -length % 8
        value, padding = data[8 : 8 + length], data[8 + length : end]
        assert len(data) >= end and not any(padding), f"{tag} is truncated or has wrong padding"
        if type == "Structure":
            value = _decode_fields(value)
        elif type == "TextString":
            value = value.decode()
        elif type in NUMBER_BYTES:
            assert length == NUMBER_BYTES[type], f"{tag} has {length} bytes"
            value = int.from_bytes(value, "big", signed=type in ("Integer", "LongInteger", "DateTime"))
        if type == "Enumeration":
            value = enumeration(_subject(tag, fields))(value).name
        fields.append(Item(tag, type, value))
        data = data[end:]
    return tuple(fields)


def _subject(tag, siblings):
    """The name of a field's enumeration. That of an attribute's value is the attribute's name."""
    return siblings[0].value if tag == "ATTRIBUTE_VALUE" else tag


def _letters(name):
    return re.sub("[^A-Z0-9]", "", name.upper())


@functools.cache
def _enumerations():
    members = vars(kmip_tools.library("kmip.core.enums")).items()
    # An identifier can be an enumeration only in KMIP 2.0.
    is_wanted = lambda name, value: hasattr(value, "__members__") and name != "UniqueIdentifier"
    return {_letters(name): value for name, value in members if is_wanted(name, value)}
