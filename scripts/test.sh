#!/usr/bin/env bash
# Run the Rust tests, after fetching the programs that the chosen ones need.
#
# Tests that are slow, or need more than the relay does, are marked with `#[ignore = "…"]`, which says why.
#
# usage: [EXCUSE=root] test.sh [rest | all]
#        [EXCUSE=root] test.sh CARGO_ARGUMENT… [-- TEST_ARGUMENT…]
#   rest             only the tests with such a mark, since plain `cargo test` runs the others
#   CARGO_ARGUMENT   of `cargo test`, to choose among all tests
#   EXCUSE           with the word `root`, a user who is not root leaves out the tests that need root
set -euo pipefail
cd "$(dirname "$0")/.."

# These tests count frames between nodes, and a node that has to wait for the CPU causes further ones.
ALONE=(cluster::growth:: mailbox::inline::a_blob{s_life,_is_inline} turn::frames::an_allocation)
ALONE+=(federation::mailbox::backlogs::)
# These send many megabytes, for which an unoptimised node on a crowded machine needs longer than its own timeouts.
ALONE+=(p2p::gossip::{a_message_of_a_megabyte,the_memory_of_queued_messages} federation::limits::messages_of_the)
# This one logs every step of an export of spans, which then outlasts its timeout on a crowded machine.
ALONE+=(admission::tokens::neither_a_token_nor)

say() { printf 'test: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

cargo_test() { cargo test --no-fail-fast "$@" "${left_out[@]/#/--skip=}"; }

# Root in an ordinary container has these rights as little as another user.
has_root() { [ "$(id -u)" = 0 ] && unshare --mount --net true 2>/dev/null; }

# Prints the chosen tests whose mark names a need, and fails if there are none.
needing() {
    grep -rhE -A 2 --include '*.rs' "#\[ignore = \"needs [^\"]*$1" crates src tests |
        sed -n 's/.*fn \([a-z0-9_]*\)(.*/\1/p' | grep -wFf - <(printf '%s\n' "$chosen")
}
needs() { needing "$1" >/dev/null; }

# Provides what the tests need that these arguments of `cargo test` choose.
provide() {
    chosen=$(cargo_test "$@" --ignored --list | sed -n 's/: test$//p')
    if needs root && ! has_root; then
        [[ " ${EXCUSE:-} " == *' root '* ]] ||
            fail "some tests need root with the right to mount; run them as root, or leave them out with EXCUSE=root"
        mapfile -t left_out < <(needing root)
    elif needs iproute2; then
        command -v ip >/dev/null || deploy/debian/require.sh iproute2
    fi
    # The store's contract tests get their marks from macros, so they are recognised by their names.
    if needs PostgreSQL || [[ $chosen == *postgres* ]]; then
        scripts/tools/postgres.sh
        command -v openssl >/dev/null || deploy/debian/require.sh openssl
    fi
    ! needs coturn || PATH+=:$(scripts/tools/turnutils.sh)
    ! needs pebble || PATH+=:$(scripts/tools/unpack.sh pebble pebble)
    ! needs nginx || PATH+=:$(scripts/tools/unpack.sh nginx nginx)
    ! needs 'the last release' || WAYSTATION_RELEASED=$(scripts/with-release.sh --print)
    export WAYSTATION_RELEASED
}

# Runs the marked tests, which need more CPU time than the others. Beyond four cores, more threads would exhaust the
# ports for TURN.
run_marked() {
    local threads=${RUST_TEST_THREADS:-$((3 * ($(nproc) < 4 ? $(nproc) : 4)))}
    cargo_test --test it -- --ignored "${ALONE[@]}" --test-threads 2 || status=$?
    cargo_test -- --ignored "${ALONE[@]/#/--skip=}" --test-threads "$threads" || status=$?
}

scripts/prepare.sh
# Many nodes share the process of the tests.
ulimit -n "$(ulimit -Hn)"
status=0 left_out=()

case ${1:-all} in
    rest | all)
        say "this fetches whatever is missing of the following, and uses sudo for the first two:
    libraries for PostgreSQL, openssl and iproute2   installed by apt-get
    PostgreSQL and PgBouncer                         unpacked into /usr/local/lib/waystation-postgres
    coturn's clients, Pebble and nginx               unpacked into the cache
    the last release of the relay                    compiled into the cache"
        provide --
        [ "${1:-}" = rest ] || cargo_test -- || status=$?
        run_marked
        ;;
    *)
        [[ " $* " == *' -- '* ]] || set -- "$@" --
        provide "$@"
        RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(nproc)} cargo_test "$@" --include-ignored
        ;;
esac

if [ ${#left_out[@]} -gt 0 ]; then
    say "these tests need root, and were excused:"
    printf '    %s\n' "${left_out[@]}" >&2
fi
exit "$status"
