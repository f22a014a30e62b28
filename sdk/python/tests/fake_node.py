"""The node's side of envelope encryption, built on the reference decoder in tests/vectors."""

import importlib.util
import json
import os
from pathlib import Path

import chancery
from chancery import messages
from chancery._crypto_service import CryptoService
from chancery._envelope import Envelope

DIRECTORY = Path(__file__).resolve().parents[3] / "tests/vectors"
VECTORS = json.loads((DIRECTORY / "vectors.json").read_text())
_spec = importlib.util.spec_from_file_location("decode", DIRECTORY / "decode.py")
reference = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(reference)


class FakeNode:
    """Replaces the transport. It has one key version, and records the calls."""

    def __init__(self, material=bytes(32)):
        self.material = material
        self.calls = []

    def client(self, namespace="default", cache=None):
        client = chancery.Client("unused", namespace=namespace, agent_socket="/unused")
        client._envelope = Envelope(CryptoService(self), namespace, cache)
        return client

    def call(self, method, request, response_type):
        self.calls.append(method)
        if method == "ReEncrypt":
            namespace = request.parent.split("/")[1]
            old = namespace, list(request.source_context.items()), request.source_additional_authenticated_data
            aad = request.destination_additional_authenticated_data
            plaintext = reference.decrypt(request.ciphertext, self.material, *old)
            ciphertext = self._encrypt(plaintext, (namespace, list(request.destination_context.items()), aad))
            return messages.ReEncryptResponse(ciphertext=ciphertext)
        namespace = (request.parent if method == "Decrypt" else request.name).split("/")[1]
        binding = namespace, list(request.context.items()), request.additional_authenticated_data
        if method == "Encrypt":
            return messages.EncryptResponse(ciphertext=self._encrypt(request.plaintext, binding))
        if method == "GenerateDataKey":
            key = os.urandom(request.length_bytes)
            return messages.GenerateDataKeyResponse(plaintext=key, ciphertext=self._encrypt(key, binding))
        assert request.ciphertext[5] == reference.UNARY, "a node decrypts only unary ciphertexts"
        try:
            plaintext = reference.decrypt(request.ciphertext, self.material, *binding)
            return messages.DecryptResponse(plaintext=plaintext, key=f"namespaces/{namespace}/keys/k")
        except reference.Refused:
            raise chancery.Error("does not verify", "INVALID_CIPHERTEXT") from None

    def _encrypt(self, plaintext, binding):
        header = b"CHCY\1\0" + bytes(16) + b"\0\0\0\1" + os.urandom(32)
        derived = reference.derive(self.material, header, reference.digest(*binding))
        return header + derived["commitment"] + reference.AESGCM(derived["key"]).encrypt(bytes(12), plaintext, b"")
