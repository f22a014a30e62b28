"""Builds the container images of the `kubernetes` suite, so that none is pulled."""

import hashlib
import io
import json
import platform
import re
import sys
import tarfile
from pathlib import Path

from .. import kubernetes_tools, tools
from ..process import run

VERSION = re.search(r"appVersion: (\S+)", (tools.REPOSITORY / "deploy/helm/chancery/Chart.yaml").read_text())[1]
CHANCERY = f"registry.example.org/chancery:{VERSION}"


def build(directory):
    """Writes the images as archives, and returns their paths. All but Chancery's stand in for public images."""
    runtime = kubernetes_tools.runtime()
    paths = [directory / f"{name}.tar" for name in ("chancery", "pause", "busybox", "envoy")]
    run(sys.executable, tools.REPOSITORY / "deploy/package/image.py", tools.chancery(), paths[0], CHANCERY, timeout=600)
    pause = {"Entrypoint": ["catatonit", "-P"], "User": "65535:65535"}
    _write(paths[1], "registry.example.org/pause:1", runtime / "usr/bin/catatonit", pause)
    _write(paths[2], "busybox:1.37", next(runtime.glob("**/bin/busybox")), {}, ["sh", "sleep", "wget", "httpd"])
    _write(paths[3], "envoyproxy/envoy:v1.40.0", next(tools.envoy().parents[1].glob("lib/*/*/envoy/_bin/envoy")), {})
    return paths


def _write(path, name, program, config, aliases=()):
    """Writes an image with one program and its libraries, in the format of `docker save`."""
    layer = io.BytesIO()
    libraries = re.findall(r"(/\S+) \(0x", run("sh", "-c", 'ldd "$0" || true', program))
    with tarfile.open(fileobj=layer, mode="w") as tar:
        _add(tar, "tmp", mode=0o1777, type=tarfile.DIRTYPE)
        _add(tar, f"bin/{program.name}", program.read_bytes())
        for alias in aliases:
            _add(tar, f"bin/{alias}", type=tarfile.SYMTYPE, linkname=program.name)
        for library in libraries:
            _add(tar, library[1:], Path(library).read_bytes())
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": config | {"Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getbuffer()).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    with tarfile.open(path, "w") as tar:
        _add(tar, "layer.tar", layer.getvalue())
        _add(tar, "config.json", json.dumps(config).encode())
        _add(tar, "manifest.json", json.dumps(manifest).encode())


def _add(tar, name, content=b"", mode=0o755, **attributes):
    info = tarfile.TarInfo(name)
    for attribute, value in (attributes | {"mode": mode, "size": len(content)}).items():
        setattr(info, attribute, value)
    tar.addfile(info, io.BytesIO(content))
