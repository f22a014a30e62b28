"""Installs KMIP's clients, and the OASIS test cases, under target/acceptance."""

import functools
import importlib
import sys

from .tools import TARGET, WORKLOADS, _go, venv

PYKMIP_VERSION = "0.11.0"


@functools.cache
def pykmip():
    """The directory of a Python environment with PyKMIP's client and server."""
    return venv(f"pykmip-{PYKMIP_VERSION}-{sys.implementation.cache_tag}", f"PyKMIP=={PYKMIP_VERSION}")


@functools.cache
def library(name):
    """Imports a module of that environment into this process."""
    sys.path.append(str(next(pykmip().glob("lib/python*/site-packages"))))
    return importlib.import_module(name)


@functools.cache
def go_client():
    """The program in workloads/kmip, which uses kmip-go."""
    _go("build", "-o", TARGET / "go/kmip", ".", module="kmip")
    return TARGET / "go/kmip"


def oasis_cases():
    """The directory of the kmip-go module that has the XML files of the OASIS test cases."""
    go_client()
    module, version = (WORKLOADS / "kmip/go.mod").read_text().split("require")[1].split()
    return TARGET / f"go/mod/{module}@{version}/kmiptest/testdata"
