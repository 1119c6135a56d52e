"""Commands of the Docker Engine."""

import json
import subprocess

# Everything with this label is removed after the tests.
LABEL = "waystation-test"


class CommandFailed(OSError):
    """A command ended with another exit code than 0; the text is what it printed."""


def run(*command, env=None):
    """Runs a command and returns what it prints."""
    done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)
    if done.returncode != 0:
        raise CommandFailed(f"{' '.join(map(str, command))}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def docker(*arguments):
    return run("docker", *arguments)


def start(*arguments):
    """Runs a container with the label in the background, and returns its id."""
    return docker("run", "--detach", "--label", LABEL, *arguments).strip()


def inspect(container):
    """The state of a container, as the engine reports it."""
    return json.loads(docker("inspect", container))[0]


def last_words(container, lines):
    return subprocess.getoutput(f"docker logs --tail {lines} {container}")


def remove_labelled():
    """Removes all containers, volumes and networks that have the label."""
    for kind, listed, removed in (("container", ["ls", "--all"], ["rm", "--force", "--volumes"]),
                                  ("volume", ["ls"], ["rm"]), ("network", ["ls"], ["rm"])):
        found = docker(kind, *listed, "--quiet", "--filter", f"label={LABEL}").split()
        if found:
            docker(kind, *removed, *found)
