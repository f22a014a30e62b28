"""Asks a forward-auth socket as other users: proxy.py SOCKET GID. Needs root.

Standard input is a JSON list of [UID, [HEADERS, ...]]. Prints the status and the body of each answer as a JSON line.
"""

import http.client
import json
import os
import socket
import sys


def ask(uid, requests):
    os.setgroups([])
    os.setgid(int(sys.argv[2]))
    os.setuid(uid)
    connection = http.client.HTTPConnection("agent")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(sys.argv[1])
    for headers in requests:
        connection.request("GET", "/", headers={"Host": "agent", "X-Forwarded-Method": "GET"} | headers)
        response = connection.getresponse()
        print(json.dumps([response.status, response.read().decode()]))


for uid, requests in json.load(sys.stdin):
    if os.fork() == 0:
        ask(uid, requests)
        sys.exit()
    if os.wait()[1] != 0:
        sys.exit(f"the requests of user {uid} failed")
