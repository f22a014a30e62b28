"""Describes the Rust crates in the binary: their license texts, and a software bill of materials (SBOM)."""

import json
import re
import time
import uuid
from pathlib import Path
from urllib.parse import quote

from archive import TIMESTAMP
from image import output, sha256

REPOSITORY = Path(__file__).resolve().parents[2]
CARGO = ["--locked", "--manifest-path", REPOSITORY / "Cargo.toml"]
ROOT = "chancery-cli"


def third_party_licenses():
    """The licenses of the crates whose code is in the binary, including that of macros. Each text appears once."""
    used, crates_by_text = dependencies("normal"), {}
    for name, crate in metadata().items():
        if crate["source"] and name in used:
            paths = sorted(Path(crate["manifest_path"]).parent.iterdir())
            paths = [path for path in paths if path.is_file() and re.match("(?i)licen[sc]e|copying|notice", path.name)]
            texts = [path.read_text(errors="replace") for path in paths] or [f"Licensed under {crate['license']}."]
            for text in texts:
                crates_by_text.setdefault(text.strip(), []).append(f"{crate['name']} {crate['version']}")
    return "".join(f"===== {', '.join(crates)}\n\n{text}\n\n" for text, crates in crates_by_text.items()).encode()


def sbom(binary, version):
    """A CycloneDX 1.6 document of the crates that are linked into `binary`, which must be built from this tree.

    It omits what runs only during the build or in tests. A bundled C library appears as its `-sys` crate.
    """
    program, crates, graph = binary.read_bytes(), metadata(), dependencies("normal,no-proc-macro")
    lock = (REPOSITORY / "Cargo.lock").read_text()
    pinned = re.findall(r'name = "(.+)"\nversion = "(.+)"\nsource = .+\nchecksum = "(\w+)"', lock)
    checksums = {f"{name}@{number}": checksum for name, number, checksum in pinned}
    components = {}
    for reference in sorted(graph):
        crate = crates[reference]
        # Old manifests separate alternatives with a slash, which SPDX does not allow.
        expression = re.sub(r"\s*/\s*", " OR ", crate["license"])
        components[reference] = component(crate["name"], crate["version"], expression)
        if crate["source"]:
            components[reference] |= {"purl": f"pkg:cargo/{crate['name']}@{quote(crate['version'])}"}
            components[reference] |= {"hashes": [{"alg": "SHA-256", "content": checksums[reference]}]}
    root = components.pop(f"{ROOT}@{version}") | {"type": "application", "name": "chancery"}
    root["hashes"] = [{"alg": "SHA-256", "content": sha256(program)}]
    # The compiler writes its version into the binary.
    library = component("rust-std", re.search(rb"rustc version (\d[\w.-]+)", program)[1].decode(), "MIT OR Apache-2.0")
    graph[root["bom-ref"]].add(library["bom-ref"])
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(TIMESTAMP))
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_OID, sha256(program)).urn,
        "version": 1,
        "metadata": {"timestamp": created, "component": root},
        "components": [*components.values(), library],
        "dependencies": [{"ref": name, "dependsOn": sorted(graph[name])} for name in sorted(graph)],
    }
    return (json.dumps(document, indent=2) + "\n").encode()


def component(name, version, expression):
    licenses = [{"expression": expression}]
    return {"type": "library", "bom-ref": f"{name}@{version}", "name": name, "version": version, "licenses": licenses}


def dependencies(edges):
    """Maps each crate of the binary to its direct dependencies, all as NAME@VERSION.

    `cargo metadata` has a graph too, but with the features that the tests and tools of the workspace enable.
    """
    tree = output("cargo", "tree", *CARGO, "--package", ROOT, "--edges", edges, "--prefix", "depth")
    graph, parents = {}, []
    for depth, name, version in re.findall(r"(?m)^(\d+)(\S+) v(\S+)", tree):
        parents[int(depth) :] = [f"{name}@{version}"]
        graph.setdefault(parents[-1], set())
        if len(parents) > 1:
            graph[parents[-2]].add(parents[-1])
    return graph


def metadata():
    """The manifests of the workspace's crates and their dependencies, by NAME@VERSION."""
    host = output("rustc", "--print", "host-tuple").strip()
    described = json.loads(output("cargo", "metadata", *CARGO, "--format-version", "1", "--filter-platform", host))
    return {f"{crate['name']}@{crate['version']}": crate for crate in described["packages"]}
