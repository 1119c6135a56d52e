"""`.ci/run` passes only for the right reasons. A copy of it runs with stand-ins for all that it calls."""

import os
import re
import shutil
import subprocess

import pytest

from tests.harness.tools import ROOT

PROGRAMS = [
    *(f"bin/{name}" for name in ("cargo", "curl", "ip", "make", "nft", "qemu-x86_64", "renice", "sudo", "tar", "unshare")),
    *(f"scripts/{name}.sh" for name in ("examples", "features", "lint", "prepare", "python", "smoke", "version")),
    "scripts/client-systems.sh",
]
# A stand-in ends with the exit code CODE if its command line begins with a match of BROKEN.
STAND_IN = '#!/bin/bash\n[[ ! "${0##*/} $*" =~ ^(${BROKEN:-nothing}) ]] || exit "${CODE:-1}"\n'
COMMIT = "git init -q && git add -A && git -c user.name=Test -c user.email=test@example.org commit -qm Test"


@pytest.fixture
def clone(tmp_path):
    folder = tmp_path / "clone"
    for name in "bin", "scripts/tools", "target/debug":
        (folder / name).mkdir(parents=True)
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    shutil.copy(ROOT / "scripts/tools/paths.sh", folder / "scripts/tools")
    for program in PROGRAMS:
        (folder / program).write_text(STAND_IN)
        (folder / program).chmod(0o755)
    return folder


def run(clone, command):
    environment = {"PATH": f"{clone}/bin:{os.environ['PATH']}", "HOME": str(clone.parent)}
    ended = subprocess.run(
        ["bash", "-c", f"exec 2>&1; {command}"], cwd=clone, env=environment, capture_output=True, text=True, check=False
    )
    print(ended.stdout)
    return ended.returncode, ended.stdout


@pytest.mark.parametrize(
    ("command", "code", "line"),
    [
        ("BROKEN='make console' .ci/run", 0, r"passed +regions +\d+ s, +\d+ s of CPU"),
        ("BROKEN='make upgrade' .ci/run all", 0, "passed +console"),
        ("BROKEN='make console' .ci/run all", 1, "FAILED +console"),
        ("BROKEN='make upgrade' .ci/run releases", 1, "FAILED +upgrade"),
        ("BROKEN='make test' .ci/run test console", 1, "passed +console"),
        # Neither a later command of the suite, nor the background, nor an old binary hides a failure.
        ("BROKEN=version.sh .ci/run version", 1, "FAILED +version"),
        ("BROKEN='make clippy' .ci/run lint", 1, "FAILED +clippy"),
        ("BROKEN='make contributing' .ci/run manual", 1, "FAILED +contributing"),
        ("BROKEN='make debug' .ci/run compile console", 1, "FAILED +console"),
        ("BROKEN='make console' EXCUSE='root console' .ci/run console", 0, "excused +console"),
        ("BROKEN='make console' EXCUSE=operations .ci/run console", 0, "excused +console"),
        ("BROKEN='make test-all' EXCUSE=test .ci/run", 1, "EXCUSE='test' .ci/run test-all$"),
        ("BROKEN='make console' .ci/run peers", 0, "passed +webrtc"),
        ("EXCUSE=root .ci/run test-all", 0, "excused +root"),
        ("EXCUSE=consol .ci/run", 64, "There is no suite or concern 'consol'"),
        (".ci/run root", 64, "There is no suite or concern 'root'"),
        ("BROKEN=unshare .ci/run all", 0, "unable +contributing .*namespaces"),
        ("BROKEN=unshare .ci/run kubernetes", 1, "FAILED +kubernetes .*namespaces"),
        ("BROKEN=curl CODE=6 .ci/run", 0, "unable +advisories"),
        ("BROKEN='lint.sh advisories' CODE=6 .ci/run", 1, "FAILED +advisories"),
    ],
)
def test_the_outcome_of(clone, command, code, line):
    status, output = run(clone, command)
    assert status == code
    assert re.search(f"^{line}", output, re.MULTILINE)


def test_a_run_ends_with_the_command_that_repeats_all_failures(clone):
    _, output = run(clone, "BROKEN='make test$|make clippy|python.sh .*tests/ci' .ci/run")
    assert output.splitlines()[-1] == ".ci/run harness test clippy"


def repeated_from(clone, log):
    (clone / "log").write_text(log)
    (clone / "scripts/smoke.sh").write_text("#!/bin/sh\ncat log\nexit 1\n")
    output = run(clone, ".ci/run smoke")[1]
    return output.partition("=== The failure of smoke once more\n")[2].partition("\n=== Summary")[0].splitlines()


def test_the_end_of_a_failed_suite_is_repeated(clone):
    assert repeated_from(clone, "fine\n" * 100 + "the cause\n") == ["fine"] * 39 + ["the cause"]


def test_a_failed_rust_test_is_repeated_with_its_panic_however_many_pass_after_it(clone):
    failed, passed = "test a::b ... FAILED", ["test a::c ... ok"] * 100
    panic = ["thread 'a::b' (7) panicked at a.rs:1:5:", "assertion `left == right` failed", "  left: 1", " right: 2"]
    report = ["failures:", "", "---- a::b stdout ----", *panic, "", "failures:", "    a::b", "", "test result: FAILED."]
    assert repeated_from(clone, "\n".join([failed, *passed, *report, *passed])) == [*panic, failed]


def test_a_suite_that_is_killed_fails(clone):
    (clone / "scripts/smoke.sh").write_text("#!/bin/sh\nkill -KILL $PPID\n")
    status, output = run(clone, ".ci/run smoke")
    assert (status, output.splitlines()[-1]) == (1, ".ci/run smoke")


def test_suites_that_wait_run_side_by_side(clone):
    os.mkfifo(clone / "meeting")
    (clone / "scripts/features.sh").write_text("#!/bin/sh\ntimeout 60 cat meeting\n")
    (clone / "scripts/smoke.sh").write_text("#!/bin/sh\ntimeout 60 tee meeting\n")
    assert run(clone, ".ci/run features smoke")[0] == 0


def test_the_kept_copy_follows_a_fresh_clone_by_content_and_not_by_date(clone, tmp_path):
    copy = tmp_path / ".cache/waystation/ci"
    shutil.rmtree(clone / "target")
    assert run(clone, f"touch same deleted && {COMMIT} && .ci/run smoke")[0] == 0
    (copy / "target").mkdir()
    for name in "target/built", "left-over":
        (copy / name).touch()
    written = (copy / "same").stat().st_mtime_ns

    edit = "rm deleted && touch same new && echo false >>scripts/smoke.sh && touch -d 2001-01-01 scripts/smoke.sh"
    assert run(clone, f"{edit} && .ci/run smoke")[0] == 1
    assert (copy / "scripts/smoke.sh").stat().st_mtime_ns > written == (copy / "same").stat().st_mtime_ns
    assert {path.name for path in copy.iterdir()} == {".ci", ".git", "bin", "new", "same", "scripts", "target"}
    assert (copy / "target/built").exists()


@pytest.mark.parametrize(("gibibytes", "is_kept"), [(30, True), (31, False)])
def test_the_kept_build_is_deleted_once_it_is_too_large(clone, tmp_path, gibibytes, is_kept):
    build = tmp_path / "copy/target"
    build.mkdir(parents=True)
    (clone / "bin/du").write_text(f"#!/bin/sh\nprintf '{gibibytes}\\ttarget\\n'\n")
    (clone / "bin/du").chmod(0o755)
    assert run(clone, f"{COMMIT} && .ci/mirror.sh ../copy")[0] == 0
    assert build.exists() == is_kept


def test_each_concern_is_in_one_tier_so_that_the_workflow_can_give_it_a_job(clone):
    pairs = {tuple(line.split()[:2]) for line in run(clone, ".ci/run --list")[1].splitlines()}
    assert len(pairs) == len({concern for _, concern in pairs}) > 1
