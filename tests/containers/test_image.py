"""The image, in containers of its own."""


import pytest

from tests.containers.engine import LABEL, CommandFailed, docker, inspect, last_words, start
from tests.harness.until import until

# Fits a relay that is compiled for speed, with its base. A build for debugging is larger.
MAX_BYTES = 70_000_000


def test_it_is_small_has_its_licences_and_neither_root_nor_a_shell(image, request):
    config = inspect(image)["Config"]
    assert config["User"] == "65532:65532", config["User"]
    assert config["Healthcheck"]["Test"] == ["CMD", "waystation", "health"]
    labels = {"title", "description", "source", "documentation", "licenses", "version", "revision", "created"}
    assert {f"org.opencontainers.image.{label}" for label in labels} <= config["Labels"].keys(), config["Labels"]
    with pytest.raises(CommandFailed):
        docker("run", "--rm", "--entrypoint", "sh", image, "-c", "true")
    container = docker("create", "--label", LABEL, image).strip()
    assert "\nFor waystation " in docker("cp", f"{container}:/usr/share/doc/waystation/NOTICES", "-")
    if request.config.getoption("from_source", False) or request.getfixturevalue("binary").parent.name == "release":
        assert inspect(image)["Size"] < MAX_BYTES


def test_a_full_volume_ends_it_with_the_folder_and_the_cause(image):
    volume = docker("volume", "create", "--label", LABEL, "--driver", "local", "--opt", "type=tmpfs",
                    "--opt", "device=tmpfs", "--opt", "o=size=1m,uid=65532").strip()
    # A volume in memory is kept while a container has it mounted.
    holder = start("--volume", f"{volume}:/data", "busybox:1.37", "sh", "-c", "cat /dev/zero >/data/zeros; exec sleep 60")
    until("the volume is full", lambda: "100%" in docker("exec", holder, "df", "/data"), 10)

    node = start("--network", "none", "--read-only", "--volume", f"{volume}:/data", image)
    until("the container ends", lambda: inspect(node)["State"]["Status"] == "exited")
    words = last_words(node, 8).splitlines()[-1]
    assert "/data" in words and "No space left on device" in words
