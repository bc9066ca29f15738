"""Makes the gossip key and the certificates that deploy/production.toml names."""

import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path

from harness.wire import Access
from servers import HOST, Program


@dataclass(frozen=True)
class Credentials:
    gossip_keys: Path
    ca: Path
    certificate: Path
    key: Path

    def node_flags(self) -> list[str]:
        return [
            f"-gossip-key-file={self.gossip_keys}",
            f"-tls-cert={self.certificate}",
            f"-tls-key={self.key}",
            f"-tls-root-ca-file={self.ca}",
            "-tls-required=true",
        ]

    def access(self) -> Access:
        return Access(tls=ssl.create_default_context(cafile=self.ca))


def make_certificate(certificate: Path, key: Path, options: list[str | Path]) -> None:
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-days", "1"]
    subprocess.run([*request, "-out", certificate, "-keyout", key, *options], check=True, capture_output=True)


def make_credentials(grapevine: Program, folder: Path) -> Credentials:
    """Follows docs/install.md."""
    made = Credentials(folder / "keys.toml", folder / "ca.pem", folder / "node.pem", folder / "node.key")
    made.gossip_keys.touch(mode=0o600)
    made.gossip_keys.write_bytes(subprocess.check_output([grapevine.path, "key", "new"]))

    ca_key = folder / "ca.key"
    make_certificate(made.ca, ca_key, ["-subj", "/CN=bench-ca", "-addext", "keyUsage=critical,keyCertSign,cRLSign"])
    options: list[str | Path] = ["-subj", "/CN=grapevine", "-CA", made.ca, "-CAkey", ca_key]
    options += ["-addext", "basicConstraints=CA:FALSE"]
    options += ["-addext", "extendedKeyUsage=serverAuth,clientAuth"]
    options += ["-addext", f"subjectAltName=IP:{HOST}"]
    make_certificate(made.certificate, made.key, options)
    return made
