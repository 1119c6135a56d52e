"""The programs in the manual's page of the Rust client, in this clone and in a project outside it."""

import json
import os
import re
import resource
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.harness.node import Node
from tests.harness.tools import ROOT, javascript
from tests.harness.until import until
from tests.sources.killed_transfers import check_resumes_after_kills
from tests.sources.packed import committed_copy, unpacked_crates

PAGE = (ROOT / "docs/rust.md").read_text()
HELLO, EXCHANGE, TRANSFERS = re.findall(r"^```rust\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
DEPENDENCIES = PAGE.split("```toml\n")[1].split("```")[0]
MANIFEST = '[package]\nname = "application"\nedition = "2024"\n\n'
TIMEOUT_SECONDS = 120

# It prints its id, and returns each message and file with a word of its own.
PARTNER = f"""
import {{ connect, Identity }} from "{ROOT}/clients/js/dist/index.js";
const identity = Identity.generate();
const client = connect({{
  urls: [process.argv[1]],
  identity,
  onMessage: ({{ from, text }}) => client.send(from, `${{text()}}, and back`),
  onAttachment: async ({{ from, attachment }}) => {{
    const data = await new Response(attachment.stream()).arrayBuffer();
    await client.sendAttachment([from], new File([data], `returned ${{attachment.name}}`));
  }},
}});
console.log(identity.id);
"""


def test_the_example_of_the_page_and_of_the_crate_prints_what_is_shown(start_node: Callable[..., Node]) -> None:
    assert (ROOT / "crates/client/examples/hello.rs").read_text().endswith(HELLO)
    command, environment = ["cargo", "run", "--example=hello"], os.environ | {"WAYSTATION_URL": start_node().url}
    assert f"```text\n{subprocess.check_output(command, cwd=ROOT, env=environment, text=True)}```" in PAGE


def test_the_example_of_the_page_for_large_files_survives_kills(
    binary: Path, start_node: Callable[..., Node], tmp_path: Path
) -> None:
    assert (ROOT / "crates/client/examples/transfers.rs").read_text().endswith(TRANSFERS)
    command = ["cargo", "build", "--example=transfers", "--message-format=json-render-diagnostics"]
    artifacts = map(json.loads, subprocess.check_output(command, cwd=ROOT).splitlines())
    program = next(artifact["executable"] for artifact in artifacts if artifact.get("executable"))
    check_resumes_after_kills(Path(program), binary, start_node(), tmp_path)


def _from_git(folder: Path) -> str:
    return DEPENDENCIES.replace('"URL"', f'"{committed_copy(folder).as_uri()}"')


def _from_crates(folder: Path) -> str:
    """Depends on the packed client, with the packed members in place of a registry's."""
    crates = unpacked_crates(folder, "--exclude-lockfile")
    patches = "".join(f'{name}.path = "{path}"\n' for name, path in crates.items())
    return DEPENDENCIES.replace('git = "URL"', 'version = "*"') + f"\n[patch.crates-io]\n{patches}"


@pytest.fixture(scope="module")
def target(module_path: Path) -> Iterator[Path]:
    """Both projects share the builds of their outside dependencies."""
    yield module_path / "target"
    shutil.rmtree(module_path)


def _build(project: Path, source: str, dependencies: str, target: Path) -> Path:
    """Builds one of the page's programs as a new project, and prints what that has cost."""
    (project / "src").mkdir(parents=True)
    (project / "src/main.rs").write_text(source)
    (project / "Cargo.toml").write_text(MANIFEST + dependencies)
    tree = subprocess.check_output(["cargo", "tree", "--prefix=none", "--format={p}"], cwd=project, text=True)
    crates = {tuple(line.split()[:2]) for line in tree.splitlines()[1:]}
    own = {name.removeprefix("waystation-") for name, _ in crates if name.startswith(("waystation", "workspace"))}
    assert own == {"client", "crypto", "domain", "outbound", "platform", "tracing", "wire"}

    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(["cargo", "build", f"--target-dir={target}"], cwd=project, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    print(f"{len(crates)} dependencies, built in {seconds:.0f} seconds of CPU time")
    return target / "debug/application"


@pytest.mark.parametrize("origin", [_from_git, _from_crates])
def test_a_project_outside_exchanges_with_javascript_across_two_nodes(
    origin: Callable[[Path], str], target: Path, start_node: Callable[..., Node], tmp_path: Path
) -> None:
    assert len(EXCHANGE.splitlines()) <= 30
    application = _build(tmp_path / "project", EXCHANGE, origin(tmp_path / "source"), target)
    javascript()
    secret = {"RELAY_CLUSTER_SECRET": os.urandom(32).hex()}
    first = start_node("first", **secret)
    second = start_node("second", RELAY_CLUSTER_SEEDS=first.addresses["GOSSIP"], **secret)
    until("the nodes are linked", lambda: first.metric("waystation_links_up") == 1, TIMEOUT_SECONDS)
    (tmp_path / "photo.jpg").write_bytes(photo := os.urandom(1_000_000))

    command = ["node", "--input-type=module", "--eval", PARTNER, second.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as partner:
        try:
            assert partner.stdout
            command = [str(application), first.url, partner.stdout.readline().strip(), "photo.jpg"]
            printed = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT_SECONDS)
        finally:
            partner.kill()
    assert sorted(printed.splitlines()) == ["Hello from Rust, and back", 'Saved "returned photo.jpg"']
    assert (tmp_path / "received").read_bytes() == photo


def test_a_project_outside_continues_large_files_after_kills(
    target: Path, binary: Path, start_node: Callable[..., Node], tmp_path: Path
) -> None:
    assert len(TRANSFERS.splitlines()) <= 60
    dependencies = _from_git(tmp_path / "source") + 'futures = "0.3"\n'
    application = _build(tmp_path / "project", TRANSFERS, dependencies, target)
    check_resumes_after_kills(application, binary, start_node(), tmp_path)
