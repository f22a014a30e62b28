"""The SDK's error type."""

from __future__ import annotations


class Error(Exception):
    """A call failed, after any retries that could help, or the client is configured incorrectly."""

    reason: str | None
    """A reason from docs/spec/errors.md, such as `KEY_DISABLED`. None for connection and configuration errors."""

    def __init__(self, message: str, reason: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.reason}: {self.args[0]}" if self.reason else str(self.args[0])


def invalid_ciphertext() -> Error:
    """Returns the error for every authentication failure. It deliberately does not say which check failed."""
    return Error("ciphertext or context does not verify", "INVALID_CIPHERTEXT")
