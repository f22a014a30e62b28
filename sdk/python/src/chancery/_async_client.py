"""The client for asyncio, which runs the blocking client on its own threads."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence

from ._cache import CacheLimits
from ._client import Client
from ._crypto_service import AsyncCryptoService
from ._transport import AsyncTransport


class AsyncClient:
    """A `Client` for asyncio, with the same arguments, failover and errors. It has no stream methods.

    Up to 32 calls run at once, and the others wait, which counts toward their `timeout`. Cancelling a call returns at
    once and stops its retries, but a request that was already sent may still run and be audited.
    """

    namespace: str
    """The namespace of the keys."""
    crypto: AsyncCryptoService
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
        """Checks the configuration, as `Client` does. It needs no running event loop."""
        self._client = Client(
            addresses,
            namespace=namespace,
            agent_socket=agent_socket,
            spiffe_id=spiffe_id,
            token=token,
            token_file=token_file,
            ca_file=ca_file,
            cache=cache,
            timeout=timeout,
        )
        self._transport = AsyncTransport(self._client._transport)
        self.namespace = self._client.namespace
        self.crypto = AsyncCryptoService(self._transport)

    async def encrypt(
        self, key: str, plaintext: bytes, *, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> bytes:
        """Encrypts a value of any length with `key`. See `Client.encrypt`."""
        return await self._transport.run(lambda: self._client.encrypt(key, plaintext, context=context, aad=aad))

    async def decrypt(self, ciphertext: bytes, *, context: Mapping[str, str] | None = None, aad: bytes = b"") -> bytes:
        """Decrypts a value, which identifies its own key. See `Client.decrypt`."""
        return await self._transport.run(lambda: self._client.decrypt(ciphertext, context=context, aad=aad))

    async def rewrap(
        self, ciphertext: bytes, *, key: str | None = None, context: Mapping[str, str] | None = None, aad: bytes = b""
    ) -> bytes:
        """Returns the ciphertext under the primary version of `key`, or of its own key. See `Client.rewrap`."""
        return await self._transport.run(lambda: self._client.rewrap(ciphertext, key=key, context=context, aad=aad))

    def clear_cache(self) -> None:
        """Drops all cached data keys, so that the cluster authorizes the next use of each."""
        self._client.clear_cache()

    async def close(self) -> None:
        """Closes the connections, stops following the agent and drops cached data keys."""
        await asyncio.to_thread(self._client.close)
        self._transport.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
