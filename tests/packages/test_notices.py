"""The licences of what is linked into the relay, which go with the package."""

import gzip
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from artefacts import SOURCES, unpacked
from inputs import manifest, published

MACROS = {"async-trait"}
MIT = "Permission is hereby granted, free of charge, to any person.\n"
GPL = "                    GNU GENERAL PUBLIC LICENSE\n                       Version 2, June 1991\n"
# From the licences of libraries that are bundled with a crate.
BUNDLED = ("The LevelDB Authors", "Yann Collet", "Meta Platforms, Inc.", "Jason Evans", "The OpenSSL Project")


class Packed(unittest.TestCase):
    def setUp(self) -> None:
        with gzip.open(f"{unpacked()}/usr/share/doc/waystation/NOTICES.gz", "rt", encoding="utf-8") as file:
            listed, *texts = file.read().split(f"\n{'=' * 80}\nFor ")
        self.listed = {line.split()[0] for line in listed.splitlines() if ": " in line}
        self.holders, self.texts = zip(*(text.split(f"\n{'-' * 80}\n", 1) for text in texts))

    def test_every_dependency_is_listed(self) -> None:
        named = {name for folder in published().values() for name in manifest(folder).get("dependencies", ())}
        self.assertLessEqual({"waystation", "std", *(named - published().keys() - MACROS)}, self.listed)

    def test_what_only_tests_need_is_not_listed(self) -> None:
        self.assertFalse({"bolero", "libp2p-gossipsub", "proptest", "tempfile"} & self.listed)

    def test_every_crate_has_a_text(self) -> None:
        named = {holder.split()[0] for holders in self.holders for holder in holders.replace("\n", " ").split(", ")}
        self.assertEqual(self.listed, named)

    def test_every_text_is_there_once(self) -> None:
        self.assertEqual(len({" ".join(text.split()) for text in self.texts}), len(self.texts))

    def test_bundled_libraries_have_their_texts(self) -> None:
        self.assertEqual([owner for owner in BUNDLED if not any(owner in text for text in self.texts)], [])


class Written(unittest.TestCase):
    """The notices that scripts/notices.sh writes for a relay that is linked with one crate."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name)
        self.add_crate("", "waystation", "MIT", 'library = { path = "library" }')
        self.write("LICENSE", MIT)

    def write(self, path: str, text: str) -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def add_crate(self, folder: str, name: str, licence: str, dependencies: str = "") -> None:
        package = f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2024"\nlicense = "{licence}"\n'
        self.write(f"{folder}/Cargo.toml".lstrip("/"), f"{package}[dependencies]\n{dependencies}\n")
        self.write(f"{folder}/src/lib.rs".lstrip("/"), "")

    def notices(self) -> subprocess.CompletedProcess[str]:
        for file in ("notices.sh", "notices.awk"):
            os.makedirs(self.root / "scripts", exist_ok=True)
            shutil.copy(f"{SOURCES}/scripts/{file}", self.root / "scripts")
        subprocess.run(["cargo", "generate-lockfile", "--offline"], cwd=self.root, check=True, capture_output=True)
        return subprocess.run([self.root / "scripts/notices.sh"], capture_output=True, text=True)

    def test_a_crate_without_a_text_gets_the_usual_one(self) -> None:
        self.add_crate("library", "library", "MIT OR Apache-2.0")
        done = self.notices()
        self.assertEqual((done.returncode, done.stdout.count(MIT)), (0, 1), done.stderr)
        self.assertRegex(done.stdout, r"\nFor waystation 1\.0\.0, library 1\.0\.0, std \S+\n-")

    def test_a_crate_whose_licence_nobody_brings_is_named(self) -> None:
        self.add_crate("library", "library", "MIT AND Zlib")
        done = self.notices()
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("library 1.0.0 (MIT AND Zlib)", done.stderr)

    def test_the_gpl_may_only_be_one_of_two(self) -> None:
        self.add_crate("library", "library", "MIT")
        self.write("library/bundled/COPYING", GPL)
        done = self.notices()
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("library 1.0.0 (bundled/COPYING)", done.stderr)
        self.write("library/bundled/LICENSE", "Take it as you like.\n")
        done = self.notices()
        self.assertEqual((done.returncode, "GNU" in done.stdout), (0, False), done.stderr)
