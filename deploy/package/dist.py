#!/usr/bin/env python3
"""Packages a built binary as a tarball, a Debian package and a container image, with an SBOM and checksums.

Usage: dist.py BINARY DIRECTORY [IMAGE_REPOSITORY]

The same binary and SOURCE_DATE_EPOCH give the same bytes. Run this on Debian or Ubuntu.
"""

import hashlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import archive
import crates
import image
from image import ARCHITECTURE, output

DEPLOY = Path(__file__).resolve().parents[1]
REPOSITORY = DEPLOY.parent
DEBIAN = DEPLOY / "package/debian"
COMPLETIONS = {
    "bash": "bash-completion/completions/chancery",
    "zsh": "zsh/vendor-completions/_chancery",
    "fish": "fish/vendor_completions.d/chancery.fish",
}


def main(binary, directory, repository="chancery"):
    binary, directory = Path(binary).resolve(), Path(directory)
    version = json.loads(output(binary, "version", "--output", "json"))["version"]
    notices = {"LICENSE": (REPOSITORY / "LICENSE").read_bytes(), "THIRD-PARTY-LICENSES": crates.third_party_licenses()}
    files = installed_files(binary, notices)
    stem = f"chancery-{version}-linux-{ARCHITECTURE}"
    packages = {
        f"{stem}.tar.gz": archive.compress(archive.tar({f"{stem}/{path}": file for path, file in files.items()}), 6),
        f"chancery_{version}_{ARCHITECTURE}.deb": debian_package(binary, files, version),
        f"{stem}.oci.tar": image.build(binary, f"{repository}:{version}", notices),
        f"{stem}.cdx.json": crates.sbom(binary, version),
    }
    checksums = "".join(f"{image.sha256(content)}  {name}\n" for name, content in packages.items())
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in (packages | {f"{stem}.sha256": checksums.encode()}).items():
        (directory / name).write_bytes(content)
        print(directory / name)


def installed_files(binary, notices):
    """The files of the tarball. Those outside etc/ are relative to a prefix such as /usr."""
    texts = {f"share/doc/chancery/{name}": text for name, text in notices.items()}
    texts["share/doc/chancery/changelog.gz"] = archive.compress((REPOSITORY / "CHANGELOG.md").read_bytes())
    texts |= {f"share/{path}": output(binary, "completions", shell).encode() for shell, path in COMPLETIONS.items()}
    with tempfile.TemporaryDirectory() as pages:
        output(binary, "completions", "man", "--out", pages)
        texts |= {f"share/man/man1/{page.name}.gz": archive.compress(page.read_bytes()) for page in Path(pages).iterdir()}
    for pattern, destination in [
        ("systemd/*.service", "lib/systemd/system"),
        ("systemd/chancery.conf", "lib/sysusers.d"),
        ("package/etc/*", "etc/chancery"),
        ("conf/*", "share/doc/chancery/examples"),
        ("monitoring/alerts.yaml", "share/chancery"),
        ("monitoring/dashboard.json", "share/chancery"),
    ]:
        texts |= {f"{destination}/{path.name}": path.read_bytes() for path in DEPLOY.glob(pattern)}
    return {path: (0o644, text) for path, text in texts.items()} | {"bin/chancery": (0o755, binary.read_bytes())}


def debian_package(binary, files, version):
    # Debian 12 keeps units in /lib. On later releases that is the same directory as /usr/lib.
    files = {path if path.startswith(("etc/", "lib/systemd/")) else f"usr/{path}": file for path, file in files.items()}
    files["usr/share/doc/chancery/copyright"] = (0o644, (DEBIAN / "copyright").read_bytes())
    del files["usr/share/doc/chancery/LICENSE"]
    glibc_versions = re.findall(r"GLIBC_([\d.]+)", output("objdump", "--private-headers", binary))
    settings = sorted(path for path in files if path.startswith("etc/"))
    control = (DEBIAN / "control").read_text().format(
        # In Debian, a tilde sorts a prerelease before its release.
        version=version.replace("-", "~"),
        architecture=ARCHITECTURE,
        size=sum(len(content) for _, content in files.values()) // 1024,
        glibc=max(glibc_versions, key=lambda text: [*map(int, text.split("."))]),
    )
    metadata = {
        "control": control,
        "conffiles": "".join(f"/{path}\n" for path in settings),
        "md5sums": "".join(f"{hashlib.md5(files[path][1]).hexdigest()}  {path}\n" for path in sorted(files)),
    }
    files |= {f"DEBIAN/{name}": (0o644, text.encode()) for name, text in metadata.items()}
    files |= {f"DEBIAN/{name}": (0o755, (DEBIAN / name).read_bytes()) for name in ("postinst", "prerm", "postrm")}
    with tempfile.TemporaryDirectory() as staging:
        root, package = Path(staging) / "root", Path(staging) / "chancery.deb"
        root.mkdir()
        root.chmod(0o755)
        subprocess.run(["tar", "--extract", "--same-permissions", "-C", root], input=archive.tar(files), check=True)
        output("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", root, package)
        return package.read_bytes()


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    if not shutil.which("dpkg-deb"):
        sys.exit("cannot find `dpkg-deb`: build the packages on Debian or Ubuntu")
    main(*sys.argv[1:])
