"""Usage: libraries.py hvac|tink encrypt|decrypt MOUNT KEY. Converts standard input to standard output."""

import base64
import sys

import hvac

library, operation, mount, key = sys.argv[1:]
client, text = hvac.Client(), sys.stdin.read()
assert client.is_authenticated() and client.sys.is_initialized() and not client.sys.is_sealed()
assert client.sys.read_health_status().status_code == 200

if library == "tink":
    from tink import aead
    from tink.integration import hcvault

    aead.register()
    envelope = aead.KmsEnvelopeAead(aead.aead_key_templates.AES256_GCM, hcvault.new_aead(f"{mount}/keys/{key}", client))
    if operation == "encrypt":
        result = envelope.encrypt(text.encode(), b"row 7").hex()
    else:
        result = envelope.decrypt(bytes.fromhex(text), b"row 7").decode()
elif operation == "encrypt":
    plaintext = base64.b64encode(text.encode()).decode()
    result = client.secrets.transit.encrypt_data(key, plaintext, mount_point=mount)["data"]["ciphertext"]
else:
    plaintext = client.secrets.transit.decrypt_data(key, text, mount_point=mount)["data"]["plaintext"]
    result = base64.b64decode(plaintext).decode()
sys.stdout.write(result)
