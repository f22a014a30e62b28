"""The second admin of a cluster with approval rules."""

import json
import re

from .process import CommandFailed

REQUEST = re.compile(r"approval approve (?:approvals/)?(\d+)")


def with_approval(command, approver):
    """Calls `command` until it asks for no more approvals, and returns its result.

    `approver` runs `chancery` with its arguments as another admin, and returns the output.
    """
    approved = set()
    while True:
        try:
            return command()
        except CommandFailed as failure:
            request = REQUEST.search(failure.done.stdout + failure.done.stderr)
            if not request or request[1] in approved:
                raise
        approved.add(request[1])
        change = json.loads(approver("auth", "approval", "describe", request[1], "--output=json"))["change_sha256"]
        approver("auth", "approval", "approve", request[1], "--change", change)
