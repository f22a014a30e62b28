"""Client for Chancery, a key management service. docs/sdk.md in its repository is the guide.

client = chancery.Client()
ciphertext = client.encrypt("orders", b"4111 1111 1111 1111", context={"tenant": "acme"})
plaintext = client.decrypt(ciphertext, context={"tenant": "acme"})
"""

import pkgutil

from . import messages
from ._async_client import AsyncClient
from ._cache import CacheLimits
from ._client import Client
from ._crypto_service import AsyncCryptoService, CryptoService
from ._error import Error
from ._streams import Readable

__all__ = [
    "AsyncClient",
    "AsyncCryptoService",
    "CacheLimits",
    "Client",
    "CryptoService",
    "Error",
    "Readable",
    "messages",
]

# Stubs that an application generates from our .proto files are in packages such as `chancery.kms.v1`, which this
# package would otherwise hide.
__path__ = pkgutil.extend_path(__path__, __name__)
