# shellcheck shell=bash
# Runs the suites that .ci/run declares, and ends with a list of what became of each. tests/ci/ tests it.
#
# A suite runs in a subshell with `set -e`. Bash ignores that option inside a condition, so neither `main` nor
# `run_suite` may be called in one.

# This much of each failed suite's output is repeated before the summary.
REPEATED_LINES=40
REPEATED_COLUMNS=400

suites=()
declare -A tier_of concern_of pace_of needs_of
# The names of the running suites, by process id.
declare -A running=()

# usage: suite NAME TIER CONCERN PACE [NEED…]
#   NAME      the function suite_NAME runs it
#   TIER      `quick` is in every run, `all` in `.ci/run all`, and `named` runs only if it is asked for
#   CONCERN   the name of its group
#   PACE      `alone` has the machine to itself, `pair` shares it with one more such suite, and `spare` runs beside
#             those two at the lowest priority
#   NEED      the function need_NEED provides something, or probes for it and calls `lacks`
suite() {
    suites+=("$1")
    tier_of[$1]=$2 concern_of[$1]=$3 pace_of[$1]=$4 needs_of[$1]=${*:5}
}

# Whether a list of words has a suite's name or its concern.
is_among() { [[ " $2 " == *" $1 "* || " $2 " == *" ${concern_of[$1]} "* ]]; }

is_chosen() {
    case "${tier_of[$1]}: $chosen " in
        'quick:  ' | quick:*' all '* | all:*' all '*) return 0 ;;
        *) is_among "$1" "$chosen" ;;
    esac
}

check_name() {
    [[ " ${suites[*]} ${concern_of[*]} " != *" $1 "* || $1 == *' '* ]] || return 0
    echo "There is no suite or concern '$1'. Type '.ci/run --list' to see them." >&2
    exit 64
}

record() { printf '%-8s %-17s %s\n' "$2" "$1" "${3:-}" >"$scratch/$1.result"; }

# Ends the current suite, because a probe has shown that the machine cannot run it.
lacks() {
    trap - EXIT
    ! is_among "$name" "$chosen" || { record "$name" FAILED "it was asked for, but this machine lacks $1"; exit 1; }
    record "$name" unable "this machine lacks $1"
    exit 0
}

# Records the current suite's outcome with its duration, and with the CPU time of the processes that it has waited for.
conclude() {
    local cpu
    times >"$scratch/$name.times"
    cpu=$(awk -F '[ms]' 'END { printf "%d", 60 * ($1 + $3) + $2 + $4 }' "$scratch/$name.times")
    record "$name" "$1" "$(printf '%4d s, %4d s of CPU' $((SECONDS - began)) "$cpu")"
}

run_suite() {
    name=$1 began=$SECONDS
    trap 'conclude FAILED' EXIT
    trap 'trap - EXIT; exit 1' TERM
    [ "${pace_of[$name]}" != spare ] || renice -n 19 -p $BASHPID >/dev/null
    for need in ${needs_of[$name]}; do "need_$need"; done
    "suite_$name"
    trap - EXIT
    conclude passed
}

# The suite gets a process group of its own, so that all of it ends with this script. It does not get the lock on the
# copy, which a server that outlives it would keep.
start() {
    printf '=== %s begins after %d s\n' "$1" $SECONDS
    record "$1" stopped
    set -m
    (run_suite "$1") </dev/null >"$scratch/$1.log" 2>&1 8>&- &
    set +m
    running[$!]=$1
}

may_start() {
    local other paces=
    for other in "${running[@]}"; do paces+=" ${pace_of[$other]}"; done
    case ${pace_of[$1]}$paces in *' alone' | 'alone '* | pair*pair*pair*) return 1 ;; esac
}

# Prints the output of the suites that have ended. `wait -n` would miss one that ended before the call.
collect() {
    local id
    sleep 0.1
    for id in "${!running[@]}"; do
        ! kill -0 "$id" 2>/dev/null || continue
        printf '\n=== Output of %s\n' "${running[$id]}"
        cat "$scratch/${running[$id]}".{log,result}
        unset "running[$id]"
    done
}

# Prints the lines of a log that best explain its failure. Cargo goes on to the other crates after a test has failed, so
# the end of its log would show only tests that have passed. The names of the failed tests come last, after their panics.
excerpt() {
    local reports
    reports=$(sed -n '/^failures:$/,/^test result: /p' "$1")
    [ -n "$reports" ] || { cat "$1"; return; }
    grep -A 3 '^thread .* panicked at ' <<<"$reports" || true
    grep -aE '^test .* FAILED$' "$1" || true
}

summarise() {
    local status=$? id name failed=()
    for id in "${!running[@]}"; do kill -- "-$id" 2>/dev/null || true; done
    while [ ${#running[@]} -gt 0 ]; do collect; done
    for name in "${suites[@]}"; do
        grep -qsE '^(FAILED|stopped|not run)' "$scratch/$name.result" || continue
        failed+=("$name")
        [ -s "$scratch/$name.log" ] || continue
        printf '\n=== The failure of %s once more\n' "$name"
        excerpt "$scratch/$name.log" | tail -n $REPEATED_LINES | cut -c -$REPEATED_COLUMNS
    done
    printf '\n=== Summary after %d s\n' $SECONDS
    for name in "${suites[@]}" root; do
        [ ! -e "$scratch/$name.result" ] || cat "$scratch/$name.result"
    done
    rm -rf "$scratch"
    [ "$status ${#failed[@]}" != '0 0' ] || { echo Passed; exit 0; }
    echo "Failed. To repeat what has not passed, type:"
    echo "${EXCUSE:+EXCUSE=${EXCUSE@Q} }${BINARY:+BINARY=${BINARY@Q} }.ci/run ${failed[*]}"
    exit 1
}

main() {
    local name excused due=()
    if [ "$*" = --list ]; then
        for name in "${suites[@]}"; do printf '%-6s %-13s %s\n' "${tier_of[$name]}" "${concern_of[$name]}" "$name"; done
        return
    fi
    chosen=$*
    read -rd '' -a excused <<<"${EXCUSE:-}" || true
    for name in "$@"; do [ "$name" = all ] || check_name "$name"; done
    for name in "${excused[@]}"; do [ "$name" = root ] || check_name "$name"; done

    scratch=$(mktemp -d -t waystation-ci-XXXXXX)
    echo "Each suite's output is printed when it ends. Until then, you can follow it in $scratch."
    trap summarise EXIT
    trap 'exit 1' HUP INT TERM
    [[ " ${excused[*]} " != *' root '* ]] || record root excused "the Rust tests that need it run only as root"
    for name in "${suites[@]}"; do
        is_chosen "$name" || continue
        if is_among "$name" "${excused[*]}"; then
            record "$name" excused
        else
            record "$name" 'not run'
            due+=("$name")
        fi
    done
    for name in "${due[@]}"; do
        until may_start "$name"; do collect; done
        start "$name"
    done
    while [ ${#running[@]} -gt 0 ]; do collect; done
}
