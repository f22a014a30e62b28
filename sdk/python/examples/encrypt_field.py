"""Encrypts and decrypts one field. To run it, follow docs/start/encrypt.md."""

import chancery

client = chancery.Client()
ciphertext = client.encrypt("orders", b"4111 1111 1111 1111", context={"tenant": "acme"})
plaintext = client.decrypt(ciphertext, context={"tenant": "acme"})
print(plaintext.decode())
