"""Stops a Kubernetes that the suite left running.

Usage: PYTHONPATH=tests/acceptance python3 -m harness.kubernetes stop DIR
"""

import sys

from . import Kubernetes

if len(sys.argv) != 3 or sys.argv[1] != "stop":
    sys.exit(__doc__)
Kubernetes(sys.argv[2]).stop()
