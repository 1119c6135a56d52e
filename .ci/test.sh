#!/usr/bin/env bash
# Test that .ci/run passes only for the right reasons. A copy of it runs with stand-ins for all that it calls.
#
# usage: test.sh
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{.ci,bin,scripts/tools}
cp .ci/run .ci/runner.sh "$work/.ci/"
# A stand-in ends with the exit code CODE if its command line begins with BROKEN.
cat >"$work/stand-in" <<'END'
#!/bin/sh
case "${0##*/} $*" in "${BROKEN:-nothing}"*) exit "${CODE:-1}" ;; esac
END
chmod +x "$work/stand-in"
for program in .ci/test.sh bin/{cargo,curl,make,nft,python3,qemu-x86_64,tar,unshare} \
    scripts/{features,lint,prepare,smoke,tools/nats,version}.sh; do
    ln -s "$work/stand-in" "$work/$program"
done
# At the lowest priority, even a stand-in is slow on a busy machine.
printf '#!/bin/sh\nshift 2\nexec "$@"\n' >"$work/bin/nice"
chmod +x "$work/bin/nice"
unset BINARY BROKEN CODE EXCUSE
passed=0

# The arguments are the exit code, a pattern for one line of the output, and the arguments of .ci/run.
expect() {
    local status=0
    PATH=$work/bin:$PATH "$work/.ci/run" "${@:3}" >"$work/log" 2>&1 || status=$?
    if [ "$status" != "$1" ] || ! grep -qE "^$2" "$work/log"; then
        cat "$work/log"
        echo "FAILED  line ${BASH_LINENO[0]} expects the exit code $1 and '$2'; the exit code was $status"
        exit 1
    fi
    passed=$((passed + 1))
}

expect 0 'passed +console: [0-9]+ s'
BROKEN='make console' expect 1 'FAILED +console'
BROKEN='make test' expect 1 'not run +console'
# Neither a later command of the suite nor the background hides a failure.
BROKEN=version.sh expect 1 'FAILED +version'
BROKEN='make lint doc' expect 1 'FAILED +clippy'
BROKEN='make contributing' expect 1 'FAILED +contributing'
BROKEN='prepare.sh cargo build' expect 1 'FAILED +console' console

BROKEN='make console' EXCUSE='root console' expect 0 'excused +console'
BROKEN='make console' EXCUSE=operations expect 0 'excused +console'
BROKEN='make test-all' EXCUSE='test' expect 1 'FAILED +test-all'
BROKEN='make console' expect 0 'passed +webrtc' peers
EXCUSE=root expect 0 'excused +root' test-all
EXCUSE=consol expect 64 "There is no suite or concern 'consol'"
expect 64 "There is no suite or concern 'root'" root

BROKEN=unshare expect 0 'unable +contributing: .*namespaces'
BROKEN=unshare expect 1 'FAILED +kubernetes: .*namespaces' kubernetes
BROKEN=curl CODE=6 expect 0 'unable +advisories'
BROKEN='lint.sh advisories' CODE=6 expect 6 'FAILED +advisories'

diff <(.ci/run --list | cut -d ' ' -f 1 | sort -u) \
    <(sed -n 's/^ *concern: \[\(.*\)\]$/\1/p' .github/workflows/ci.yml | tr -s ', ' '\n' | sort) ||
    { echo "FAILED  the workflow must have one job for each concern"; exit 1; }
echo "$((passed + 1)) passed, 0 failed"
