"""Installs Vault and its clients under target/acceptance."""

import functools
import sys

from .process import run
from .tools import INSTALL_TIMEOUT, TARGET, require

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
    directory = TARGET / f"vault-{'-'.join(PROGRAMS.values())}"
    if not (directory / "installed").exists():
        packages = ["-c", "conda-forge", *(f"{name}={version}" for name, version in PROGRAMS.items())]
        run(require("micromamba"), "create", "--yes", "--prefix", directory, *packages, timeout=INSTALL_TIMEOUT)
        (directory / "installed").touch()
    return directory


@functools.cache
def python():
    """A Python that has hvac and Tink, and the directory of hvac's source distribution, which has its tests."""
    directory = TARGET / f"hvac-{'-'.join(LIBRARIES.values())}"
    if not (directory / "installed").exists():
        run(sys.executable, "-m", "venv", directory)
        pip = [directory / "bin/python", "-m", "pip"]
        run(*pip, "install", *(f"{name}=={version}" for name, version in LIBRARIES.items()), timeout=INSTALL_TIMEOUT)
        source = ["--no-deps", "--no-binary", "hvac", f"hvac=={HVAC_VERSION}"]
        run(*pip, "download", *source, "--dest", directory, timeout=INSTALL_TIMEOUT)
        run("tar", "-xzf", f"hvac-{HVAC_VERSION}.tar.gz", f"hvac-{HVAC_VERSION}/tests", cwd=directory)
        (directory / "installed").touch()
    return directory / "bin/python", directory / f"hvac-{HVAC_VERSION}"
