"""A container whose volume is full ends with a message that names the folder and the cause."""

from engine import LABEL, docker, inspect, last_words
from until import until

VOLUME = "full-volume"
NAME = "on-a-full-volume"


async def _fill_volume():
    """Makes a volume in memory without a free byte. It is kept while a container has it mounted."""
    await docker("volume", "create", "--label", LABEL, "--driver", "local", "--opt", "type=tmpfs",
                 "--opt", "device=tmpfs", "--opt", "o=size=1m,uid=65532", VOLUME)
    holder = await docker("run", "--detach", "--label", LABEL, "--volume", f"{VOLUME}:/volume", "busybox:1.37",
                          "sh", "-c", "cat /dev/zero >/volume/zeros; exec sleep 60")

    async def is_full():
        return "100%" in await docker("exec", holder.strip(), "df", "/volume")
    await until(is_full, 10, "the volume is full")


async def check():
    await _fill_volume()
    await docker("run", "--detach", "--label", LABEL, "--name", NAME, "--network", "none", "--read-only",
                 "--volume", f"{VOLUME}:/data", "waystation:latest")

    async def has_ended():
        return (await inspect(NAME))["State"]["Status"] == "exited"
    await until(has_ended, 30, "the container ends")
    words = (await last_words(f"name={NAME}")).splitlines()[-1]
    assert "/data" in words and "No space left on device" in words, words
    return words
