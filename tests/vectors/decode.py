#!/usr/bin/env python3
"""An independent Ciphertext v1 decoder, written only from docs/spec/ciphertext.md. It shares no code with the Rust one.

usage: decode.py [vectors.json]

Decrypts every valid vector and compares its intermediate values. Checks that invalid vectors and tampered ciphertexts
are refused. Requires the `cryptography` package. Exits with status 0 only if all checks pass.
"""

import hashlib
import hmac
import json
import pathlib
import struct
import sys

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.cmac import CMAC

HEADER, SEGMENT, TAG, WRAPPED = 90, 65_536, 16, 138
UNARY, STREAM, ENVELOPE, CONVERTED = 0, 1, 7, 15
ENVELOPES = ENVELOPE, CONVERTED
SUITES = {1: AESGCM, 2: ChaCha20Poly1305}


class Refused(Exception):
    """The ciphertext fails authentication or is not canonically encoded."""


def require(condition):
    if not condition:
        raise Refused


def length_prefixed(data):
    return struct.pack(">I", len(data)) + data


def encode_context(pairs):
    encoded = sorted((k.encode(), v.encode()) for k, v in pairs)
    require(len({k for k, _ in encoded}) == len(encoded) <= 32)
    require(all(1 <= len(k) <= 1024 and len(v) <= 1024 for k, v in encoded))
    return b"".join(length_prefixed(k) + length_prefixed(v) for k, v in encoded)


def binding(namespace, context, aad):
    require(len(aad) <= 16_384)
    return length_prefixed(namespace.encode()) + length_prefixed(encode_context(context)) + length_prefixed(aad)


def digest(namespace, context, aad):
    return hashlib.sha512(binding(namespace, context, aad)).digest()


def expand32(prk, info):
    return hmac.new(prk, info + b"\x01", hashlib.sha512).digest()[:32]


def derive(material, header, d):
    prk = hmac.new(header[26:58], material, hashlib.sha512).digest()
    prefix, d = (header[:6], b"") if header[5] in (ENVELOPE, CONVERTED) else (header[:26], d)
    enc, commit = b"enc" + prefix + d, b"commit" + prefix + d
    return {
        "d": d, "prk": prk, "info_enc": enc, "info_commit": commit,
        "key": material if header[5] == CONVERTED else expand32(prk, enc), "commitment": expand32(prk, commit),
    }


def cmac(key, message):
    mac = CMAC(AES(key))
    mac.update(message)
    return mac.finalize()


def derive_xaes(material, header, b):
    prk, info, nonce = hmac.digest(b"chancery xaes v1", material, "sha256"), header[:26] + b, header[34:58]
    k = hmac.digest(prk, info + b"\x01", "sha256")
    return {
        "prk": prk, "info_enc": info, "xaes_key": k,
        "key": b"".join(cmac(k, bytes([0, i]) + b"X\0" + nonce[:12]) for i in (1, 2)),
        "commitment": b"".join(cmac(k, b"XCMT" + nonce + bytes([0, 1, 0, i])) for i in (1, 2)),
    }


def parse(data):
    """Validates the header and returns (header, kind, body)."""
    require(len(data) >= HEADER)
    header, kind = data[:HEADER], data[5]
    require(header[:4] == b"CHCY" and header[4] in SUITES and kind in (UNARY, STREAM, *ENVELOPES))
    require(struct.unpack(">I", header[22:26])[0] >= 1)
    return header, kind, data[HEADER:]


def split_wrapped_key(header, body):
    require(len(body) >= 4 + WRAPPED and body[:4] == struct.pack(">I", WRAPPED))
    wrapped = body[4:4 + WRAPPED]
    inner, kind, _ = parse(wrapped)
    require(kind == UNARY and inner[6:26] == header[6:26])
    return wrapped, body[4 + WRAPPED:]


def aead_decrypt(cipher, key, nonce, ciphertext):
    require(len(ciphertext) >= TAG)
    try:
        return cipher(key).decrypt(nonce, ciphertext, b"")
    except InvalidTag:
        raise Refused from None


def decrypt_segments(cipher, key, body):
    plaintext, offset = [], 0
    count = max(1, -(-len(body) // (SEGMENT + TAG)))
    for i in range(count):
        last = i == count - 1
        ciphertext = body[offset:offset + SEGMENT + TAG]
        offset += len(ciphertext)
        plaintext.append(aead_decrypt(cipher, key, bytes(7) + struct.pack(">IB", i, last), ciphertext))
    require(plaintext[-1] or count == 1)
    return b"".join(plaintext)


def decrypt(data, material, namespace, context, aad, trace=None):
    """Returns the plaintext. `material` belongs to the key version; in an envelope file it unwraps the data key."""
    header, kind, body = parse(data)
    if kind in ENVELOPES:
        wrapped, body = split_wrapped_key(header, body)
        material = decrypt(wrapped, material, namespace, context, aad)
        require(len(material) == 32)
    values, nonce = derive(material, header, digest(namespace, context, aad)), bytes(12)
    if kind == UNARY and header[4] == 1 and header[26:34] == b"KC-XAES1":
        xaes = derive_xaes(material, header, binding(namespace, context, aad))
        if hmac.compare_digest(xaes["commitment"], header[58:90]):
            values, nonce = xaes, header[46:58]
    if trace is not None:
        trace.update(values)
    require(hmac.compare_digest(values["commitment"], header[58:90]))
    if kind == UNARY:
        require(len(body) <= SEGMENT + TAG)
        return aead_decrypt(SUITES[header[4]], values["key"], nonce, body)
    return decrypt_segments(SUITES[header[4]], values["key"], body)


def load_bytes(directory, vector, field):
    if field + "_file" in vector:
        return (directory / vector[field + "_file"]).read_bytes()
    return bytes.fromhex(vector[field])


def expected_plaintext(vector):
    if "plaintext_counting" in vector:
        return bytes(i % 251 for i in range(vector["plaintext_counting"]))
    return bytes.fromhex(vector["plaintext"])


def arguments(vector):
    context = [tuple(pair) for pair in vector["context"]]
    return bytes.fromhex(vector["material"]), vector["namespace"], context, bytes.fromhex(vector["aad"])


def is_refused(data, *args):
    try:
        decrypt(data, *args)
    except Refused:
        return True
    return False


def tampered(data):
    """Yields (description, modified ciphertext) for each modification that must be detected."""
    fixed = 232 if data[5] in ENVELOPES else HEADER
    for offset in range(fixed):
        yield f"byte {offset} flipped", data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1:]
    for offset in {0, 1, 4, 26, 89, fixed, fixed + 15, len(data) - 1, len(data) - 16, len(data) - 17}:
        if 0 <= offset < len(data):
            yield f"truncated at {offset}", data[:offset]
    yield "last byte flipped", data[:-1] + bytes([data[-1] ^ 1])
    yield "trailing byte", data + b"\0"
    full = SEGMENT + TAG
    head, body = data[:fixed], data[fixed:]
    if data[5] != UNARY:
        segments = [body[i:i + full] for i in range(0, len(body), full)]
        yield "last segment dropped", head + b"".join(segments[:-1])
        yield "first segment repeated", head + segments[0] + body
        if len(segments) > 1:
            yield "segments reversed", head + b"".join(reversed(segments))


def check(directory, vector):
    data, args, trace = load_bytes(directory, vector, "ciphertext"), arguments(vector), {}
    material, namespace, context, aad = args
    assert decrypt(data, *args, trace) == expected_plaintext(vector), "plaintext differs"
    for field, value in trace.items():
        assert value.hex() == vector[field], f"{field} differs"
    count = 0
    for case, bad in tampered(data):
        assert is_refused(bad, *args), f"not refused: {case}"
        count += 1
    other = bytes([material[0] ^ 1]) + material[1:]
    for case, bad in [
        ("wrong key", (other, namespace, context, aad)),
        ("wrong namespace", (material, namespace + "x", context, aad)),
        ("wrong context", (material, namespace, context + [("zz", "")], aad)),
        ("wrong aad", (material, namespace, context, aad + b"\0")),
        ("aad moved into the context", (material, namespace, context + [("aad", aad.hex())], b"")),
    ]:
        assert is_refused(data, *bad), f"not refused: {case}"
        count += 1
    return count


def main():
    path = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else pathlib.Path(__file__).parent / "vectors.json")
    vectors = json.loads(path.read_text())
    assert vectors["vectors"] and vectors["refused"], "no vectors"
    tampered_count = 0
    for vector in vectors["vectors"]:
        try:
            tampered_count += check(path.parent, vector)
        except (AssertionError, Refused) as error:
            sys.exit(f"{vector['name']}: {error or 'refused'}")
    for vector in vectors["refused"]:
        if not is_refused(load_bytes(path.parent, vector, "ciphertext"), *arguments(vector)):
            sys.exit(f"{vector['name']}: not refused ({vector['why']})")
    valid, invalid = len(vectors["vectors"]), len(vectors["refused"])
    # tests/it/python.rs matches this output.
    print(f"opened {valid} vectors, refused {invalid} bad ones and {tampered_count} tampered ciphertexts")


if __name__ == "__main__":
    main()
