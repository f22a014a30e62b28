"""Installs Vault and its clients under target/acceptance."""

import functools

from .tools import conda, create_venv, install, install_once

PROGRAMS = {
    "vault": "2.0.1",
    "go-sops": "3.13.1",
    "cosign": "3.0.4",
    "opentofu": "1.11.5",
    "terraform-provider-vault": "5.9.0",
}
HVAC_VERSION = "2.4.0"
# The last three are for the tests of hvac.
LIBRARIES = {
    "hvac": HVAC_VERSION,
    "tink[hcvault]": "1.16.1",
    "parameterized": "0.9.0",
    "packaging": "25.0",
    "pyhcl": "0.4.5",
}


@functools.cache
def programs():
    """The prefix with `bin/vault`, `bin/sops`, `bin/cosign`, `bin/tofu`, and the provider in `plugins`."""
    return conda(f"vault-{'-'.join(PROGRAMS.values())}", *(f"{name}={version}" for name, version in PROGRAMS.items()))


@functools.cache
def python():
    """A Python that has hvac and Tink, and the directory of hvac's source distribution, which has its tests."""

    def create(directory):
        create_venv(directory, *(f"{name}=={version}" for name, version in LIBRARIES.items()))
        source = ["--no-deps", "--no-binary", "hvac", f"hvac=={HVAC_VERSION}"]
        install(directory / "bin/python", "-m", "pip", "download", *source, "--dest", directory)
        install("tar", "-xzf", f"hvac-{HVAC_VERSION}.tar.gz", f"hvac-{HVAC_VERSION}/tests", cwd=directory)

    directory = install_once(f"hvac-{'-'.join(LIBRARIES.values())}", create)
    return directory / "bin/python", directory / f"hvac-{HVAC_VERSION}"
