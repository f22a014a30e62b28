"""Runs the Python SDK for the `sdk` suite, with one client that is configured by the environment.

Each line of input is a JSON request with `op`, `key`, `context`, and `aad` and `data` in base64. Each line of output is
a JSON object with either `data` or `error`. With the argument `asyncio`, it uses `AsyncClient`.
"""

import asyncio
import io
import json
import sys
from base64 import b64decode, b64encode

import chancery


def execute(client, request):
    data = b64decode(request.get("data") or "")
    binding = {"context": request.get("context"), "aad": b64decode(request.get("aad") or "")}
    operations = {
        "encrypt_value": lambda: client.encrypt(request["key"], data, **binding),
        "decrypt_value": lambda: client.decrypt(data, **binding),
        "encrypt_stream": lambda: client.encrypt_stream(request["key"], io.BytesIO(data), **binding).read(),
        "decrypt_stream": lambda: client.decrypt_stream(io.BytesIO(data), **binding).read(),
        "rewrap": lambda: client.rewrap(data, key=request["key"] or None, **binding),
    }
    return operations[request["op"]]()


def main():
    is_async = sys.argv[1:] == ["asyncio"]
    client = chancery.AsyncClient() if is_async else chancery.Client()
    for line in sys.stdin:
        try:
            result = execute(client, json.loads(line))
            reply = {"data": b64encode(asyncio.run(result) if is_async else result).decode()}
        except chancery.Error as error:
            reply = {"error": str(error)}
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()
