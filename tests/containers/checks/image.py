"""The image: small, without a shell, nobody's root, and with the licences of what is linked."""

import os
import pathlib

from engine import LABEL, CommandFailed, docker, inspect

# Fits a relay that is compiled for speed, with its base. A build for debugging is larger.
MAX_BYTES = 70_000_000


async def check():
    image = await inspect("waystation:latest")
    config = image["Config"]
    assert config["User"] == "65532:65532", config["User"]
    assert config["Healthcheck"]["Test"] == ["CMD", "waystation", "health"]
    labels = {"title", "description", "source", "documentation", "licenses", "version", "revision", "created"}
    assert {f"org.opencontainers.image.{label}" for label in labels} <= config["Labels"].keys(), config["Labels"]
    try:
        await docker("run", "--rm", "--entrypoint", "sh", "waystation:latest", "-c", "true")
        raise AssertionError("the image has a shell")
    except CommandFailed:
        pass
    container = (await docker("create", "--label", LABEL, "waystation:latest")).strip()
    notices = await docker("cp", f"{container}:/usr/share/doc/waystation/NOTICES", "-")
    assert "\nFor waystation " in notices, notices[:500]
    megabytes = image["Size"] / 1e6
    if not os.environ["BINARY"] or pathlib.Path(os.environ["BINARY"]).parent.name == "release":
        assert image["Size"] < MAX_BYTES, f"{megabytes:.0f} MB"
    return f"{megabytes:.0f} MB"
