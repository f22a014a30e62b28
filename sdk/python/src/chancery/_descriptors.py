"""Builds message classes in private descriptor pools, so that their names cannot conflict with other stubs."""

import base64
from typing import Any

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper


def define(module: dict[str, Any], descriptor: str) -> None:
    """Adds the messages, enums and enum values of a FileDescriptorProto, given in base64, to a module's globals."""
    file = module["DESCRIPTOR"] = descriptor_pool.DescriptorPool().AddSerializedFile(base64.b64decode(descriptor))
    for name, message in file.message_types_by_name.items():
        module[name] = message_factory.GetMessageClass(message)
        module[name].__module__ = module["__name__"]
    for name, enum in file.enum_types_by_name.items():
        module[name] = EnumTypeWrapper(enum)
        module.update((value.name, value.number) for value in enum.values)
