"""Envelope encryption: chooses between a node and a local data key, as the Rust SDK's `envelope` module does."""

from __future__ import annotations

import os
from collections.abc import Iterator

from . import _format, messages
from ._cache import CacheLimits, DataKey, DataKeyCache
from ._crypto_service import CryptoService
from ._error import Error, invalid_ciphertext
from ._format import Binding
from ._streams import Input


class Envelope:
    """Encrypts and decrypts in one namespace. Each method makes its request before it returns the output's chunks."""

    def __init__(self, crypto: CryptoService, namespace: str, limits: CacheLimits | None) -> None:
        self._crypto = crypto
        self._parent = f"namespaces/{namespace}"
        self._encryption_keys = DataKeyCache(limits) if limits else None
        self._decryption_keys = DataKeyCache(limits) if limits else None

    def encrypt(self, key: str, source: Input, binding: Binding, size: int | None = None) -> Iterator[bytes]:
        """Returns the ciphertext. `size` is the length of the input, if it is known."""
        name = self._key_name(key)
        cache = self._encryption_keys
        if cache:
            entry = cache.get((name, binding.encoded), lambda: self._generate(name, binding), encrypts=size or 0)

            def read_and_count(count: int) -> bytes:
                data = source.read(count)
                cache.add_bytes(entry, len(data))
                return data

            return _encrypt_locally(entry.key.result(), read_and_count if size is None else source.read)
        start = source.peek(_format.SEGMENT_BYTES + 1)
        if len(start) > _format.SEGMENT_BYTES:
            return _encrypt_locally(self._generate(name, binding), source.read)
        request = messages.EncryptRequest(
            name=name, plaintext=start, context=binding.context, additional_authenticated_data=binding.aad
        )
        return iter([_format.check_not_vault(self._crypto.encrypt(request).ciphertext)])

    def decrypt(self, source: Input, binding: Binding) -> Iterator[bytes]:
        """Returns the plaintext, which is complete only if the iterator ends without an error."""
        kind = _format.parse_kind(source.peek(_format.HEADER_BYTES))
        if kind == _format.STREAM:
            message = "this ciphertext was produced by EncryptStream: decrypt it with DecryptStream"
            raise Error(message, "UNIMPLEMENTED")
        if kind == _format.UNARY:
            ciphertext = source.read(_format.UNARY_BYTES_MAX + 1)
            if len(ciphertext) > _format.UNARY_BYTES_MAX:
                raise invalid_ciphertext()
            return iter([self._decrypt_on_node(ciphertext, binding).plaintext])
        header = source.read(_format.ENVELOPE_HEADER_BYTES)
        wrapped = _format.parse_wrapped_key(header)

        def unwrap() -> DataKey:
            return _checked(self._decrypt_on_node(wrapped, binding).plaintext, wrapped)

        cache = self._decryption_keys
        data_key = cache.get((wrapped, binding.encoded), unwrap).key.result() if cache else unwrap()
        return _format.decrypt_envelope(data_key.plaintext, header, source.read)

    def rewrap(self, key: str | None, source: Input, binding: Binding, size: int) -> bytes:
        """Returns the `size` bytes of the input, under the primary version of `key` or of their own key."""
        name = "" if key is None else self._key_name(key)
        kind = _format.parse_kind(source.peek(_format.HEADER_BYTES))
        if kind == _format.STREAM:
            raise Error("this ciphertext was produced by EncryptStream and has no data key to rewrap", "UNIMPLEMENTED")
        if kind == _format.UNARY:
            return self._re_encrypt(name, source.read(size), binding)
        header = source.read(_format.ENVELOPE_HEADER_BYTES)
        wrapped = _format.parse_wrapped_key(header)
        return _format.rewrap_header(header, self._re_encrypt(name, wrapped, binding)) + source.read(size)

    def clear_cache(self) -> None:
        """Drops every cached data key."""
        for cache in (self._encryption_keys, self._decryption_keys):
            if cache:
                cache.clear()

    def _key_name(self, key: str) -> str:
        if key.startswith("alias/"):
            return f"{self._parent}/aliases/{key.removeprefix('alias/')}"
        if not key.startswith("namespaces/"):
            return f"{self._parent}/keys/{key}"
        # A node binds a data key to its key's namespace, so with another one the output could never be decrypted.
        if not key.startswith(f"{self._parent}/"):
            message = f"key `{key}` is not in `{self._parent}`: create a client for the key's namespace"
            raise Error(message, "INVALID_ARGUMENT")
        return key

    def _generate(self, name: str, binding: Binding) -> DataKey:
        request = messages.GenerateDataKeyRequest(
            name=name,
            context=binding.context,
            additional_authenticated_data=binding.aad,
            length_bytes=_format.DATA_KEY_BYTES,
        )
        response = self._crypto.generate_data_key(request)
        return _checked(response.plaintext, _format.check_not_vault(response.ciphertext))

    def _re_encrypt(self, name: str, ciphertext: bytes, binding: Binding) -> bytes:
        request = messages.ReEncryptRequest(
            parent=self._parent,
            ciphertext=ciphertext,
            source_context=binding.context,
            source_additional_authenticated_data=binding.aad,
            destination_name=name,
            destination_context=binding.context,
            destination_additional_authenticated_data=binding.aad,
        )
        return _format.check_not_vault(self._crypto.re_encrypt(request).ciphertext)

    def _decrypt_on_node(self, ciphertext: bytes, binding: Binding) -> messages.DecryptResponse:
        request = messages.DecryptRequest(
            parent=self._parent,
            ciphertext=ciphertext,
            context=binding.context,
            additional_authenticated_data=binding.aad,
        )
        return self._crypto.decrypt(request)


def _encrypt_locally(key: DataKey, read: _format.Read) -> Iterator[bytes]:
    pid = os.getpid()

    def read_unless_forked(count: int) -> bytes:
        # Two processes that continued one stream would encrypt different data with the same key and nonces.
        if os.getpid() != pid:
            raise Error("this stream was created before a fork: call `encrypt_stream` in the process that reads it")
        return read(count)

    salt = os.urandom(_format.SALT_BYTES)
    return _format.encrypt_envelope(key.plaintext, key.wrapped, salt, read_unless_forked)


def _checked(plaintext: bytes, wrapped: bytes) -> DataKey:
    if len(plaintext) != _format.DATA_KEY_BYTES or len(wrapped) != _format.WRAPPED_KEY_BYTES:
        raise Error("the node returned a data key of the wrong length")
    _format.parse_kind(wrapped)
    return DataKey(plaintext, wrapped)
