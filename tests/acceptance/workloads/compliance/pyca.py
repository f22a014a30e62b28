"""Runs one of the functions below, which use pyca cryptography.

The argument names the function, stdin has its arguments as a JSON array, and stdout gets its result as JSON. Bytes are
in base64, and keys of key pairs in PEM.
"""

import json
import sys
from base64 import b64decode, b64encode, urlsafe_b64encode

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives import hashes, hmac, hpke, serialization
from cryptography.hazmat.primitives.asymmetric import mldsa, x25519
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

KEY_TYPES = {
    "x25519": x25519.X25519PrivateKey,
    "ml-dsa-44": mldsa.MLDSA44PrivateKey,
    "ml-dsa-65": mldsa.MLDSA65PrivateKey,
    "ml-dsa-87": mldsa.MLDSA87PrivateKey,
}


def siv(key, tweak, values):
    cipher = AESSIV(b64decode(key))
    return [_base64url(cipher.encrypt(value.encode(), [tweak.encode()])) for value in values]


def tokens(key, tweak, values):
    def token(value):
        mac = hmac.HMAC(b64decode(key), hashes.SHA256())
        mac.update(len(tweak.encode()).to_bytes(4, "big") + tweak.encode() + value.encode())
        return _base64url(mac.finalize())

    return [token(value) for value in values]


def generate(algorithm):
    """Returns a private key and its public key."""
    key, pem = KEY_TYPES[algorithm].generate(), serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    public = key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)
    return private.decode(), public.decode()


def decrypt_response(private_key, ciphertext):
    """Returns the plaintext of a `ciphertext_for_recipient`, or None if it is not for this key."""
    suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
    try:
        plaintext = suite.decrypt(b64decode(ciphertext), _load(private_key), info=b"chancery response v1")
    except InvalidTag:
        return None
    return b64encode(plaintext).decode()


def sign(private_key, message):
    return b64encode(_load(private_key).sign(message.encode())).decode()


def verify(public_key, signature, message):
    try:
        serialization.load_pem_public_key(public_key.encode()).verify(b64decode(signature), message.encode())
    except InvalidSignature:
        return False
    return True


def _load(private_key):
    return serialization.load_pem_private_key(private_key.encode(), password=None)


def _base64url(data):
    return urlsafe_b64encode(data).decode().rstrip("=")


if __name__ == "__main__":
    json.dump(globals()[sys.argv[1]](*json.load(sys.stdin)), sys.stdout)
