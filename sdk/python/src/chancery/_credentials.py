"""The interface of credential sources, and bearer tokens (RFC 6750)."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from ._error import Error

_TOKEN_BYTES_MAX = 32 * 1024


@dataclass(frozen=True)
class Tls:
    """The settings of a connection, in PEM. A connection is replaced when they change."""

    roots: bytes = field(repr=False)
    key: bytes | None = field(default=None, repr=False)
    chain: bytes | None = field(default=None, repr=False)
    server_name: str | None = None


@dataclass(frozen=True)
class Credential:
    """What one attempt uses to authenticate itself and the node."""

    tls: Tls
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)


class CredentialSource(Protocol):
    """Provides credentials that change over time."""

    def current(self, timeout: float) -> Credential:
        """Returns the latest credential. Raises `Error` if there is none within `timeout` seconds."""

    def may_replace(self, rejected: Credential) -> bool:
        """Returns whether a retry may get a different credential."""

    def close(self) -> None:
        """Releases any threads and connections."""


class BearerToken:
    """A fixed token or a token file, and a CA file. Both files are read for every call."""

    def __init__(self, token: str | Path, ca_file: Path) -> None:
        # A pipe can be read only once.
        self._token = token if isinstance(token, str) or token.is_file() else _read_token(token)
        self._ca_file = ca_file
        self.current(0)

    def current(self, timeout: float) -> Credential:
        token = (self._token if isinstance(self._token, str) else _read_token(self._token)).strip()
        if not re.fullmatch(r"[A-Za-z0-9._~+/=-]+", token):
            raise Error("the token is empty or malformed: supply only the token, without `Bearer`, quotes or JSON")
        try:
            roots = self._ca_file.read_bytes()
        except OSError as error:
            raise Error(f"cannot read the CA file `{self._ca_file}`: {error.strerror}") from None
        if b"-----BEGIN CERTIFICATE-----" not in roots:
            raise Error(f"the CA file `{self._ca_file}` has no PEM certificate: save the output of `chancery ca root`")
        return Credential(Tls(roots), (("authorization", f"Bearer {token}"),))

    def may_replace(self, rejected: Credential) -> bool:
        return self.current(0) != rejected

    def close(self) -> None:
        pass


def _read_token(path: Path) -> str:
    try:
        with path.open("rb") as file:
            content = file.read(_TOKEN_BYTES_MAX + 1)
    except OSError as error:
        raise Error(f"cannot read the token file `{path}`: {error.strerror}") from None
    if len(content) > _TOKEN_BYTES_MAX:
        raise Error(f"the token file `{path}` is larger than {_TOKEN_BYTES_MAX} bytes")
    return content.decode("ascii", errors="replace")
