"""Usage: application.py MOUNT KEY ROLE_ID SECRET_ID. Encrypts and decrypts rows with hvac until its input is closed.

Each job connects, logs in, writes new rows, reads old ones, logs out, and prints the server's version. Nothing is
retried, so the first failed call ends the program. The last job reads every row.
"""

import base64
import os
import random
import select
import sys

import hvac

mount, key, role_id, secret_id = sys.argv[1:]
rows, is_last = [], False
while not is_last:
    is_last = bool(select.select([sys.stdin], [], [], 0.1)[0])
    client = hvac.Client(token="")
    client.auth.approle.login(role_id, secret_id)
    transit = client.secrets.transit
    for _ in range(5):
        plaintext = base64.b64encode(os.urandom(20)).decode()
        rows.append((plaintext, transit.encrypt_data(key, plaintext, mount_point=mount)["data"]["ciphertext"]))
    wanted = rows if is_last else random.sample(rows, 5)
    batch = [{"ciphertext": ciphertext} for _, ciphertext in wanted]
    results = transit.decrypt_data(key, batch_input=batch, mount_point=mount)["data"]["batch_results"]
    assert [result["plaintext"] for result in results] == [plaintext for plaintext, _ in wanted]
    version = client.sys.read_seal_status()["version"]
    client.logout(revoke_token=True)
    client.adapter.close()
    print(version, flush=True)
