"""With the settings of the profile `postgres`, nodes move their blobs into a database, where they outlive a volume."""

import os

import yaml

from compose import EU, NETWORK, NODES, PROJECT, ROOT, US, compose, ready
from engine import LABEL, docker, run
from nodes import fixed
from vauchi import Client, new_mailbox

PROFILE = ("--env-file", ROOT / "deploy/compose/postgres.env")
# The profile's image cannot be pulled everywhere, so this machine's PostgreSQL does what that image does at its start.
SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/etc/passwd")
START = """
echo "$PASSWORD" >/tmp/password
initdb --username="$POSTGRES_USER" --pwfile=/tmp/password --auth=scram-sha-256 --no-sync
echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres
exec postgres -h '*' -k ''
"""


async def _start_database():
    service = yaml.safe_load(await compose(*PROFILE, "config"))["services"]["postgres"]["environment"]
    password = await docker("run", "--rm", "--volume", f"{PROJECT}_secrets:/secrets:ro", "busybox:1.37",
                            "cat", service["POSTGRES_PASSWORD_FILE"])
    programs = (await run(ROOT / "scripts/tools/postgres-programs.sh")).strip()
    variables = {"POSTGRES_USER": service["POSTGRES_USER"], "PASSWORD": password, "PGDATA": "/tmp/data",
                 "PATH": f"{programs}:/usr/bin:/bin"}
    await docker("run", "--detach", "--label", LABEL, "--network", NETWORK, "--network-alias", "postgres",
                 "--user", "65534", "--tmpfs", "/tmp",
                 *(f"--volume={path}:{path}:ro" for path in {*SYSTEM, os.path.dirname(programs)} if os.path.exists(path)),
                 *(f"--env={name}={value}" for name, value in variables.items()),
                 "busybox:1.37", "sh", "-ec", START)


async def check():
    written = {name: (new_mailbox(), os.urandom(64)) for name in NODES}
    for name, (mailbox, blob) in written.items():
        assert await Client(fixed(NODES[name])).store(mailbox, blob) == "Stored"

    await _start_database()
    await compose(*PROFILE, "up", "--detach", *NODES)
    await ready(*NODES)

    lost = [name for region in (EU, US) for name in list(region)[1:]]
    await compose(*PROFILE, "kill", *lost)
    await compose(*PROFILE, "rm", "--force", *lost)
    await docker("volume", "rm", *(f"{PROJECT}_{name}" for name in lost))
    for region in (EU, US):
        left = fixed(next(iter(region.values())))
        for mailbox, blob in (written[name] for name in region):
            assert not await Client(left, mailbox).read([blob], 20), "a blob is gone"
    return f"{len(written)} blobs read after {len(lost)} nodes were deleted with their volumes"
