"""Certificates by which the nodes of two regions know one another, and the servers that they call."""

import subprocess
from pathlib import Path


def make_authority(folder: Path) -> None:
    """Makes an authority, whose certificate is `ca.pem` in `folder`."""
    _openssl(folder, "ca", "-subj", "/CN=boards")


def make_certificate(folder: Path, name: str, alternative_name: str) -> tuple[Path, Path]:
    """Returns a certificate and its key, signed by the authority in `folder`."""
    _openssl(
        folder, name, "-subj", f"/CN={name}", "-CA", "ca.pem", "-CAkey", "ca.key",
        "-addext", f"subjectAltName={alternative_name}", "-addext", "basicConstraints=critical,CA:FALSE",
    )  # fmt: skip
    return folder / f"{name}.pem", folder / f"{name}.key"


def _openssl(folder: Path, name: str, *arguments: str) -> None:
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-noenc", "-days", "365"]
    files = ["-keyout", f"{name}.key", "-out", f"{name}.pem"]
    subprocess.run([*command, *files, *arguments], cwd=folder, check=True, capture_output=True)
