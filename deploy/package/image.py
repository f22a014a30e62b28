#!/usr/bin/env python3
"""Builds the container image for nodes and agents, without a container engine.

Usage: image.py BINARY OUT.tar NAME:TAG

The image has the binary, and this machine's copies of its shared libraries and of the public root CAs. It has no shell.
The output is an OCI image layout, plus the manifest that `docker load` needs. It has been tested only with
`ctr images import` and umoci. Run this on Debian or Ubuntu.
"""

import hashlib
import json
import platform
import re
import subprocess
import sys
from pathlib import Path

import archive

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
USER_ID = 10001
ROOT_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
# The distribution's packages that the image has files from.
PACKAGES = ["libc6", "libgcc-s1", "ca-certificates"]
MEDIA_TYPE = "application/vnd.oci.image"


def build(binary, name, notices=None):
    """Returns the image as a tar archive. `notices` maps the names of license files to their contents."""
    program = {"usr/local/bin/chancery": (0o755, Path(binary).read_bytes())}
    program |= {f"usr/share/doc/chancery/{file}": (0o644, text) for file, text in (notices or {}).items()}
    layers = [archive.tar(base_files(binary)), archive.tar(program)]
    files = {}

    def add_blob(kind, content):
        files[f"blobs/sha256/{sha256(content)}"] = (0o644, content)
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{sha256(content)}", "size": len(content)}

    def blob_path(descriptor):
        return "blobs/" + descriptor["digest"].replace(":", "/")

    tag = name.rpartition(":")[2]
    labels = {"title": "Chancery", "version": tag, "licenses": "Apache-2.0"}
    config = {
        "architecture": ARCHITECTURE,
        "os": "linux",
        "config": {
            "User": f"{USER_ID}:{USER_ID}",
            "Env": ["PATH=/usr/local/bin"],
            "Entrypoint": ["chancery"],
            "Labels": {f"org.opencontainers.image.{key}": value for key, value in labels.items()},
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{sha256(layer)}" for layer in layers]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA_TYPE}.manifest.v1+json",
        "config": add_blob("config.v1+json", encode(config)),
        "layers": [add_blob("layer.v1.tar+gzip", archive.compress(layer, level=1)) for layer in layers],
    }
    descriptor = add_blob("manifest.v1+json", encode(manifest))
    descriptor["annotations"] = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag}
    # Docker before version 25 reads this file instead of index.json.
    docker = {"Config": blob_path(manifest["config"]), "RepoTags": [name], "Layers": [*map(blob_path, manifest["layers"])]}
    files["index.json"] = (0o644, encode({"schemaVersion": 2, "manifests": [descriptor]}))
    files["manifest.json"] = (0o644, encode([docker]))
    files["oci-layout"] = (0o644, encode({"imageLayoutVersion": "1.0.0"}))
    return archive.tar(files)


def base_files(binary):
    """The libraries and system files that the binary needs."""
    libraries = re.findall(r"(/\S+) \(0x", output("ldd", binary))
    files = {path[1:]: (0o755, Path(path).read_bytes()) for path in libraries}
    copied = [ROOT_CERTIFICATES, "/etc/os-release", *(f"/usr/share/doc/{package}/copyright" for package in PACKAGES)]
    files |= {path[1:]: (0o644, Path(path).read_bytes()) for path in copied}
    texts = {
        "etc/passwd": f"root:x:0:0::/:/nonexistent\nchancery:x:{USER_ID}:{USER_ID}::/nonexistent:/nonexistent\n",
        "etc/group": f"root:x:0:\nchancery:x:{USER_ID}:\n",
        "etc/nsswitch.conf": "hosts: files dns\n",
    }
    # Vulnerability scanners read the versions from here.
    texts |= {f"var/lib/dpkg/status.d/{package}": output("dpkg-query", "--status", package) for package in PACKAGES}
    return files | {path: (0o644, text.encode()) for path, text in texts.items()}


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def sha256(content):
    return hashlib.sha256(content).hexdigest()


def encode(value):
    return json.dumps(value, separators=(",", ":")).encode()


if __name__ == "__main__":
    if len(sys.argv) != 4 or ":" not in sys.argv[3].rpartition("/")[2]:
        sys.exit(__doc__)
    Path(sys.argv[2]).write_bytes(build(sys.argv[1], sys.argv[3]))
