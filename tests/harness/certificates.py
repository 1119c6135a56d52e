"""Certificates for nodes, and for the servers that they call."""

import subprocess
from pathlib import Path

from tests.harness.tools import installed


class Authority:
    """A new certificate authority, whose files and certificates are in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.certificate, self.key = self._request("ca", "-addext", "keyUsage=critical,keyCertSign")

    def issue(self, name: str, *alternative_names: str) -> tuple[Path, Path]:
        """Returns `NAME.pem` and `NAME.key`, which are valid for names such as `DNS:localhost` or `IP:127.0.0.1`."""
        return self._request(
            name, "-CA", "ca.pem", "-CAkey", "ca.key",
            "-addext", f"subjectAltName={','.join(alternative_names)}", "-addext", "basicConstraints=critical,CA:FALSE",
        )  # fmt: skip

    def _request(self, name: str, *arguments: str) -> tuple[Path, Path]:
        # Browsers accept no Ed25519 keys.
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", f"{name}.key"]
        command = [installed("openssl"), "req", "-x509", "-days", "365", "-subj", f"/CN={name}", "-out", f"{name}.pem"]
        subprocess.run([*command, *key, *arguments], cwd=self._folder, check=True, capture_output=True)
        return self._folder / f"{name}.pem", self._folder / f"{name}.key"
