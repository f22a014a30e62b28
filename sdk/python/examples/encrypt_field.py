"""Encrypts and decrypts one field. Needs the key `orders`, and the environment that docs/sdk-python.md describes."""

import chancery

client = chancery.Client()
ciphertext = client.encrypt("orders", b"4111 1111 1111 1111", context={"tenant": "acme"})
plaintext = client.decrypt(ciphertext, context={"tenant": "acme"})
print(plaintext.decode())
