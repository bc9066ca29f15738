"""Says what the program is built from.

    contents.py TARGET SBOM LICENCES

Writes a bill of materials in CycloneDX's JSON, and the licence texts of the crates in it.
"""

import importlib.metadata
import json
import subprocess
import sys
import tomllib
from pathlib import Path

LICENCE_FILES = ("LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE")


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def crates(target):
    """The packages of the program. `cargo metadata` alone also has those that only tests use."""
    tree = output(
        *"cargo tree --locked --package grapevine --edges normal,build --prefix none --target".split(), target
    )
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    known = json.loads(output(*"cargo metadata --locked --format-version 1 --filter-platform".split(), target))
    found = [crate for crate in known["packages"] if (crate["name"], f"v{crate['version']}") in used]
    return sorted(found, key=lambda crate: (crate["name"], crate["version"]))


def component(crate, checksums):
    name, version = crate["name"], crate["version"]
    entry = {"type": "library", "name": name, "version": version}
    if crate["license"]:
        # Old crates write MIT/Apache-2.0.
        entry["licenses"] = [{"expression": " OR ".join(part.strip() for part in crate["license"].split("/"))}]
    if checksum := checksums[name, version]:
        entry["purl"] = f"pkg:cargo/{name}@{version.replace('+', '%2B')}"
        entry["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return entry


def bill(target, packages):
    lock = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in lock}
    components = {crate["id"]: component(crate, checksums) for crate in packages}
    program = components.pop(next(crate["id"] for crate in packages if crate["name"] == "grapevine"))
    rust, zig = output("rustc", "--version").split()[1], importlib.metadata.version("ziglang")
    certifi = importlib.metadata.version("certifi")
    others = [
        {"type": "library", "name": "rust-std", "version": rust},
        {"type": "library", "name": "zig", "version": zig, "description": "Its C library, which is based on musl"},
        {"type": "data", "name": "certifi", "version": certifi, "description": "Only in the image"},
    ]
    tools = {"rustc": rust, "zig": zig, "cargo-zigbuild": importlib.metadata.version("cargo-zigbuild")}
    facts = {"commit": output("git", "rev-parse", "HEAD").strip(), "target": target}
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": program | {"type": "application"},
            "tools": {"components": [{"type": "application", "name": n, "version": v} for n, v in tools.items()]},
            "properties": [{"name": f"grapevine:{name}", "value": value} for name, value in facts.items()],
        },
        "components": [*components.values(), *others],
    }


def licences(packages):
    """Each text once, below the names of the crates that have it."""
    owners = {}
    for crate in filter(lambda crate: crate["source"], packages):
        folder = Path(crate["manifest_path"]).parent
        files = sorted(f for f in folder.rglob("*") if f.is_file() and f.name.upper().startswith(LICENCE_FILES))
        for text in [file.read_text("utf-8", "replace").strip() for file in files] or [crate["license"]]:
            owners.setdefault(text, {})[f"{crate['name']} {crate['version']}"] = None
    return "".join(f"==== {', '.join(names)}\n\n{text}\n\n" for text, names in owners.items())


def main(target, bill_path, licences_path):
    packages = crates(target)
    Path(bill_path).write_text(json.dumps(bill(target, packages), indent=2) + "\n")
    Path(licences_path).write_text(licences(packages), "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
