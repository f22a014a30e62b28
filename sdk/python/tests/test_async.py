"""Tests what the asyncio client adds to the blocking one: cancellation, and waiting for a thread."""

import asyncio
import inspect
import threading
import unittest
from unittest.mock import Mock, patch

import grpc

from chancery import AsyncClient, CacheLimits, Client, Error, _transport


class Unavailable(grpc.RpcError):
    code, details, trailing_metadata = Mock(return_value=grpc.StatusCode.UNAVAILABLE), Mock(), Mock(return_value=())


class Async(unittest.IsolatedAsyncioTestCase):
    def start(self, *, cache=None):
        """Returns a client whose first request hangs until `self.fail_first` is set. Later ones are denied."""
        self.loop, self.sent, self.fail_first = asyncio.get_running_loop(), asyncio.Event(), threading.Event()
        self.requests = 0
        self.addCleanup(self.fail_first.set)
        channel = patch.object(_transport, "_open_channel", return_value=Mock(unary_unary=lambda *_, **__: self.send))
        channel.start()
        self.addCleanup(channel.stop)
        client = AsyncClient("a,b", agent_socket="/unused", cache=cache)
        client._client._transport._credentials = Mock(current=lambda _: Mock(headers=()))
        return client

    def send(self, *_, **__):
        self.requests += 1
        if self.requests > 1:
            raise Error("denied", "PERMISSION_DENIED")
        self.loop.call_soon_threadsafe(self.sent.set)
        self.assertTrue(self.fail_first.wait(60), "the event loop is blocked")
        raise Unavailable

    async def hanging_call(self, client):
        call = asyncio.create_task(client.encrypt("k", b""))
        await asyncio.wait_for(self.sent.wait(), 60)
        return call

    async def cancel(self, call):
        call.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await call

    async def test_cancelled_call_is_not_retried(self):
        client = self.start()
        await self.cancel(await self.hanging_call(client))
        self.fail_first.set()
        client._transport._threads.shutdown()
        self.assertEqual(self.requests, 1)

    async def test_cancellation_does_not_reach_a_call_that_shares_the_data_key(self):
        client = self.start(cache=CacheLimits())
        first = await self.hanging_call(client)
        second = asyncio.create_task(client.encrypt("k", b""))
        (entry,) = client._client._envelope._encryption_keys._entries.values()
        while entry.messages < 2:
            await asyncio.sleep(0.01)
        await self.cancel(first)
        self.fail_first.set()
        with self.assertRaisesRegex(Error, "PERMISSION_DENIED"):
            await second

    async def test_waiting_for_a_thread_counts_toward_the_timeout(self):
        client, clock = self.start(), Mock(return_value=0)
        client._transport._threads = _transport.ThreadPoolExecutor(1)
        client._client._transport._failover._clock = clock
        with patch.object(_transport, "time", Mock(monotonic=clock)):
            calls = [await self.hanging_call(client), asyncio.create_task(client.encrypt("k", b""))]
            await asyncio.sleep(0)
            clock.return_value = 30
            self.fail_first.set()
            _, second = await asyncio.gather(*calls, return_exceptions=True)
        self.assertEqual(str(second), "no node responded: the call timed out")

    async def test_closed_client_raises_the_usual_error(self):
        async with self.start() as client:
            pass
        with self.assertRaisesRegex(Error, "closed"):
            await client.decrypt(b"")

    def test_arguments_match_the_blocking_client(self):
        for name in ("__init__", "encrypt", "decrypt", "rewrap"):
            self.assertEqual(inspect.signature(getattr(AsyncClient, name)), inspect.signature(getattr(Client, name)))
