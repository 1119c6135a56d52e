"""The licences of what is linked into the relay, which go with the package."""

import gzip
import re
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.harness.tools import ROOT
from tests.sources.inputs import manifest, published

MACROS = {"async-trait"}
MIT = "Permission is hereby granted, free of charge, to any person.\n"
GPL = "                    GNU GENERAL PUBLIC LICENSE\n                       Version 2, June 1991\n"
# From the licences of libraries that are bundled with a crate.
BUNDLED = ("The LevelDB Authors", "Yann Collet", "Meta Platforms, Inc.", "Jason Evans", "The OpenSSL Project")


@pytest.fixture
def packed(unpacked):
    """The names of the crates that the package's notices list, their texts, and the holders of each text."""
    with gzip.open(unpacked / "usr/share/doc/waystation/NOTICES.gz", "rt", encoding="utf-8") as file:
        head, *sections = file.read().split(f"\n{'=' * 80}\nFor ")
    listed = {line.split()[0] for line in head.splitlines() if ": " in line}
    holders, texts = zip(*(section.split(f"\n{'-' * 80}\n", 1) for section in sections))
    return SimpleNamespace(listed=listed, holders=holders, texts=texts)


def test_every_dependency_is_listed(packed):
    named = {name for folder in published().values() for name in manifest(folder).get("dependencies", ())}
    assert {"waystation", "std", *(named - published().keys() - MACROS)} <= packed.listed


def test_what_only_tests_need_is_not_listed(packed):
    assert not {"bolero", "libp2p-gossipsub", "proptest", "tempfile"} & packed.listed


def test_every_crate_has_a_text(packed):
    named = {holder.split()[0] for holders in packed.holders for holder in holders.replace("\n", " ").split(", ")}
    assert packed.listed == named


def test_every_text_is_there_once(packed):
    assert len({" ".join(text.split()) for text in packed.texts}) == len(packed.texts)


def test_bundled_libraries_have_their_texts(packed):
    assert [owner for owner in BUNDLED if not any(owner in text for text in packed.texts)] == []


def write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def write_crate(folder: Path, name: str, licence: str, dependencies: str = "") -> None:
    package = f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2024"\nlicense = "{licence}"\n'
    write(folder / "Cargo.toml", f"{package}[dependencies]\n{dependencies}\n")
    write(folder / "src/lib.rs", "")


def notices(root: Path, licence: str) -> subprocess.CompletedProcess[str]:
    """Runs scripts/notices.sh for a relay that is linked with one crate of this licence."""
    write_crate(root, "waystation", "MIT", 'library = { path = "library" }')
    write_crate(root / "library", "library", licence)
    write(root / "LICENSE", MIT)
    for file in ("scripts/notices.sh", "scripts/notices.awk"):
        write(root / file, (ROOT / file).read_text())
    subprocess.run(["cargo", "generate-lockfile", "--offline"], cwd=root, check=True, capture_output=True)
    return subprocess.run(["bash", root / "scripts/notices.sh"], check=False, capture_output=True, text=True)


def test_a_crate_without_a_text_gets_the_usual_one(tmp_path):
    done = notices(tmp_path, "MIT OR Apache-2.0")
    assert (done.returncode, done.stdout.count(MIT)) == (0, 1), done.stderr
    assert re.search(r"\nFor waystation 1\.0\.0, library 1\.0\.0, std \S+\n-", done.stdout)


def test_a_crate_whose_licence_nobody_brings_is_named(tmp_path):
    done = notices(tmp_path, "MIT AND Zlib")
    assert (done.returncode, done.stdout) == (1, "")
    assert "library 1.0.0 (MIT AND Zlib)" in done.stderr


def test_the_gpl_may_only_be_one_of_two(tmp_path):
    write(tmp_path / "library/bundled/COPYING", GPL)
    done = notices(tmp_path, "MIT")
    assert (done.returncode, done.stdout) == (1, "")
    assert "library 1.0.0 (bundled/COPYING)" in done.stderr
    write(tmp_path / "library/bundled/LICENSE", "Take it as you like.\n")
    done = notices(tmp_path, "MIT")
    assert (done.returncode, "GNU" in done.stdout) == (0, False), done.stderr
