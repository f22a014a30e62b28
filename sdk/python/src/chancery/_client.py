"""The client: reads its configuration, and encrypts and decrypts values and streams."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from ._cache import CacheLimits
from ._credentials import BearerToken, CredentialSource
from ._crypto_service import CryptoService
from ._envelope import Envelope
from ._error import Error
from ._format import Binding
from ._streams import ChunkReader, Input, Readable
from ._transport import Transport
from ._workload import WorkloadIdentity


class Client:
    """A thread-safe client for one namespace of a cluster. Create one and reuse it.

    It connects on the first call. It may be created before a fork, but the parent must not make a call before it.
    Methods raise `Error` once retries and failover cannot help.
    """

    namespace: str
    """The namespace of the keys."""
    crypto: CryptoService
    """The unary calls of CryptoService, such as signatures, MACs and batches."""

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        agent_socket: str | None = None,
        spiffe_id: str | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        cache: CacheLimits | None = None,
        timeout: float = 30,
    ) -> None:
        """Checks the configuration. Pass at most one of `agent_socket`, `token` and `token_file`.

        Args:
            addresses: Every node's `host:port`, as a list or separated by commas. Default: CHANCERY_ADDR.
            namespace: Default: CHANCERY_NAMESPACE, or `default`.
            agent_socket: The Workload API. Default: SPIFFE_ENDPOINT_SOCKET, or /run/chancery/agent.sock.
            spiffe_id: The SVID to use if the process has several. Default: the agent's first, which is then kept.
            token: A bearer token, used instead of an SVID. Default: CHANCERY_TOKEN.
            token_file: A file with a bearer token, read for every call. Default: CHANCERY_TOKEN_FILE.
            ca_file: The output of `chancery ca root`, required with a token. Default: CHANCERY_CACERT.
            cache: Enables the data key cache.
            timeout: Seconds for each call, including its retries.
        """
        if not 0 < timeout <= 24 * 60 * 60:
            raise Error("`timeout` must be greater than 0 seconds and at most a day")
        if not isinstance(cache, (CacheLimits, type(None))):
            raise Error("`cache` is not valid: pass `chancery.CacheLimits()`, or None for no cache")
        self.namespace = (_variable("CHANCERY_NAMESPACE") or "default") if namespace is None else namespace
        if not self.namespace or "/" in self.namespace:
            raise Error(f"`{self.namespace}` is not a namespace name: use, for example, `default`")
        nodes = _parse_addresses(os.environ.get("CHANCERY_ADDR", "") if addresses is None else addresses)
        credentials = _find_credentials(agent_socket, spiffe_id, token, token_file, ca_file)
        self._transport = Transport(nodes, credentials, timeout)
        self.crypto = CryptoService(self._transport)
        self._envelope = Envelope(self.crypto, self.namespace, cache)

    def encrypt(
        self, key: str, plaintext: bytes, *, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> bytes:
        """Encrypts a value of any length with `key`, which is a name such as `orders` or `alias/current`.

        The `context` and `aad` are authenticated but not stored, and must be supplied again to decrypt.
        """
        binding = self._binding(context, aad)
        return b"".join(self._envelope.encrypt(key, _from_bytes(plaintext), binding, len(plaintext)))

    def decrypt(self, ciphertext: bytes, *, context: Mapping[str, str] | None = None, aad: bytes = b"") -> bytes:
        """Decrypts a value, which identifies its own key. Returns only after all of it is verified."""
        return b"".join(self._envelope.decrypt(_from_bytes(ciphertext), self._binding(context, aad)))

    def encrypt_stream(
        self, key: str, plaintext: Readable, *, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> io.BufferedReader:
        """Returns a stream that encrypts `plaintext` as it is read, in constant memory. Does not close `plaintext`."""
        chunks = self._envelope.encrypt(key, Input(plaintext), self._binding(context, aad))
        return io.BufferedReader(ChunkReader(chunks))

    def decrypt_stream(
        self, ciphertext: Readable, *, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> io.BufferedReader:
        """Returns a stream that decrypts `ciphertext` as it is read, in constant memory. Does not close `ciphertext`.

        Every byte that it returns is verified, but the plaintext is complete only when the stream reaches its end. If
        the input is truncated or modified, a read raises `Error` instead.
        """
        return io.BufferedReader(ChunkReader(self._envelope.decrypt(Input(ciphertext), self._binding(context, aad))))

    def rewrap(
        self, ciphertext: bytes, *, key: str | None = None, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> bytes:
        """Returns the ciphertext under the primary version of `key`, or by default of its own key.

        Of an envelope file, only the first 232 bytes are used and changed, so the rest may be left out.
        """
        return self._envelope.rewrap(key, _from_bytes(ciphertext), self._binding(context, aad), len(ciphertext))

    def clear_cache(self) -> None:
        """Drops all cached data keys, so that the cluster authorizes the next use of each."""
        self._envelope.clear_cache()

    def close(self) -> None:
        """Closes the connections, stops following the agent and drops cached data keys."""
        self._transport.close()
        self.clear_cache()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _binding(self, context: Mapping[str, str] | None, aad: bytes) -> Binding:
        # Checked here as well, because a cached data key needs no call.
        self._transport.check_usable()
        return Binding(self.namespace, context, aad)


def _from_bytes(data: bytes) -> Input:
    # `BytesIO` would treat None as empty.
    if not isinstance(data, (bytes, bytearray, memoryview)):
        raise TypeError(f"expected bytes, not {type(data).__name__}")
    return Input(io.BytesIO(data))


def _variable(name: str) -> str | None:
    return os.environ.get(name) or None


def _parse_addresses(addresses: str | Sequence[str]) -> list[str]:
    nodes = []
    for address in filter(None, map(str.strip, addresses.split(",") if isinstance(addresses, str) else addresses)):
        match = re.fullmatch(r"([\w.-]+|\[[0-9a-fA-F:.]+\])(?::(\d{1,5}))?", address, re.ASCII)
        if not match or not 0 < int(match[2] or 7443) < 65_536:
            raise Error(f"`{address}` is not a valid address: use host:port, for example 127.0.0.1:7443 or [::1]:7443")
        nodes.append(f"{match[1]}:{match[2] or 7443}")
    if not nodes:
        raise Error("no node address is configured: set CHANCERY_ADDR or pass `addresses`")
    return list(dict.fromkeys(nodes))


def _find_credentials(
    agent_socket: str | None,
    spiffe_id: str | None,
    token: str | None,
    token_file: str | os.PathLike[str] | None,
    ca_file: str | os.PathLike[str] | None,
) -> CredentialSource:
    """Uses the credential that the arguments select, or else the one that the environment selects."""
    wants_svid = agent_socket is not None or spiffe_id is not None
    if not wants_svid and token is None and token_file is None:
        token, token_file = _variable("CHANCERY_TOKEN"), _variable("CHANCERY_TOKEN_FILE")
    if wants_svid + (token is not None) + (token_file is not None) > 1:
        raise Error("more than one credential is configured: use only one of a token, a token file and the agent")
    source = token if token_file is None else Path(token_file).absolute()
    if source is None:
        if ca_file is not None:
            raise Error("`ca_file` applies only to tokens: with an SVID, the agent's bundle verifies the nodes")
        socket = agent_socket or _variable("SPIFFE_ENDPOINT_SOCKET") or "/run/chancery/agent.sock"
        return WorkloadIdentity(socket, spiffe_id)
    ca_file = ca_file or _variable("CHANCERY_CACERT")
    if ca_file is None:
        raise Error("a token needs a CA file: save the output of `chancery ca root`, and set CHANCERY_CACERT")
    return BearerToken(source, Path(ca_file).absolute())
