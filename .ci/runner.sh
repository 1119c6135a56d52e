# shellcheck shell=bash
# Runs the suites that .ci/run declares, and ends with a list of what became of each. .ci/test.sh tests it.
#
# A suite runs in a subshell with `set -e`. Bash ignores that option inside a condition, so neither `main` nor
# `run_suite` may be called in one.

suites=()
declare -A concern_of order_of needs_of
job=

# usage: suite NAME CONCERN ORDER [NEED…]
#   NAME      the function suite_NAME runs it
#   CONCERN   the name of its group
#   ORDER     `next` starts it at once, `alone` after the suite in the background, and `beside` as the next one there
#   NEED      the function need_NEED provides something, or probes for it and calls `lacks`
suite() {
    suites+=("$1")
    concern_of[$1]=$2 order_of[$1]=$3 needs_of[$1]=${*:4}
}

# Whether a list of words has a suite's name or its concern.
is_among() { [[ " $2 " == *" $1 "* || " $2 " == *" ${concern_of[$1]} "* ]]; }

check_name() {
    [[ " ${suites[*]} ${concern_of[*]} " != *" $1 "* || $1 == *' '* ]] || return 0
    echo "There is no suite or concern '$1'. Type '$0 --list' to see them." >&2
    exit 64
}

record() { printf '%-8s %s%s\n' "$2" "$1" "${3:+: $3}" >"$scratch/$1.result"; }

# Ends the current suite, because a probe has shown that the machine cannot run it.
lacks() {
    trap - EXIT
    [ -z "$chosen" ] || { record "$name" FAILED "it was asked for, but this machine lacks $1"; exit 1; }
    record "$name" unable "this machine lacks $1"
    exit 0
}

run_suite() (
    name=$1 began=$SECONDS
    printf '\n=== %s (after %d s)\n' "$name" "$SECONDS"
    trap 'record "$name" FAILED "$((SECONDS - began)) s"' EXIT
    trap 'trap - EXIT; record "$name" stopped; exit 1' INT TERM
    record "$name" stopped
    for need in ${needs_of[$name]}; do "need_$need"; done
    "suite_$name"
    trap - EXIT
    record "$name" passed "$((SECONDS - began)) s"
)

# The suite gets a process group of its own, so that all of it ends with this script.
start_job() {
    set -m
    run_suite "$1" </dev/null >"$scratch/job.log" 2>&1 &
    job=$!
    set +m
}

finish_job() {
    local status=0
    [ -n "$job" ] || return 0
    wait "$job" || status=$?
    job=
    cat "$scratch/job.log"
    return $status
}

summarise() {
    local status=$? name
    # A suite in the background that has ended already may have a failure to show.
    if [ -n "$job" ] && kill -- "-$job" 2>/dev/null; then wait "$job" || true; else finish_job || true; fi
    printf '\n=== Summary (after %d s)\n' "$SECONDS"
    for name in "${suites[@]}" root; do
        [ ! -e "$scratch/$name.result" ] || cat "$scratch/$name.result"
    done
    rm -rf "$scratch"
    if [ "$status" = 0 ]; then echo Passed; else echo Failed; fi
}

main() {
    local name excused due=
    if [ "$*" = --list ]; then
        for name in "${suites[@]}"; do printf '%-14s %s\n' "${concern_of[$name]}" "$name"; done
        return
    fi
    chosen=$*
    read -rd '' -a excused <<<"${EXCUSE:-}" || true
    for name in "$@"; do check_name "$name"; done
    for name in "${excused[@]}"; do [ "$name" = root ] || check_name "$name"; done

    scratch=$(mktemp -d)
    trap summarise EXIT
    trap 'exit 1' HUP INT TERM
    [[ " ${excused[*]} " != *' root '* ]] || record root excused "the Rust tests that need it run only as root"
    for name in "${suites[@]}"; do
        is_among "$name" "${chosen:-$name}" || continue
        if is_among "$name" "${excused[*]}"; then
            record "$name" excused
        else
            record "$name" 'not run'
            due+=" $name "
        fi
    done
    for name in "${suites[@]}"; do
        [ "${order_of[$name]}" = next ] || finish_job
        [[ $due == *" $name "* ]] || continue
        if [ "${order_of[$name]}" = beside ]; then start_job "$name"; else run_suite "$name"; fi
    done
    finish_job
}
