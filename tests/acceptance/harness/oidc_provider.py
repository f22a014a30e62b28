"""The npm package oidc-provider, which by default returns the claims of scopes only at its UserInfo endpoint."""

import json
import ssl
import urllib.request

from . import tools
from .keycloak import create_certificate
from .process import TIMEOUT, free_port, wait_for

# Everything but the clients, the accounts and their claims has its default. Any name and password can log in.
SCRIPT = """
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
const [, library, url, certificate, key, clients] = process.argv;
const { default: Provider } = await import(library);
const provider = new Provider(url, {
  clients: JSON.parse(clients),
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@Example.org`, email_verified: sub != "unverified", groups: [`team-${sub}`] }),
  }),
});
// Some large providers send this number as a string.
provider.use(async (context, next) => {
  await next();
  if (context.body?.expires_in) context.body.expires_in = String(context.body.expires_in);
});
const tls = { cert: readFileSync(certificate), key: readFileSync(key) };
createServer(tls, provider.callback()).listen(new URL(url).port, "127.0.0.1");
"""


class OidcProvider:
    """Stops with the cluster. `keycloak.Browser` can fill in its forms."""

    def __init__(self, cluster, clients):
        self.ca_file, certificate, key = create_certificate(cluster.directory, "oidc-provider")
        self.url = f"https://127.0.0.1:{free_port()}"
        library = tools.oidc_provider() / "node_modules/oidc-provider/lib/index.js"
        command = [tools.require("node"), "--input-type=module", "--eval", SCRIPT]
        process = cluster.spawn("oidc-provider", [*command, library, self.url, certificate, key, json.dumps(clients)])

        def is_ready():
            process.assert_running()
            try:
                self.opener().open(f"{self.url}/jwks", timeout=TIMEOUT).close()
            except OSError:
                return False
            return True

        wait_for("oidc-provider", is_ready)

    def opener(self, *handlers):
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        return urllib.request.build_opener(urllib.request.ProxyHandler({}), tls, *handlers)
