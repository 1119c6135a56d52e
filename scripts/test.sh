#!/usr/bin/env bash
# Run the Rust tests, after fetching the programs that the chosen ones need.
#
# Tests that are slow, or need more than the relay does, are marked with `#[ignore = "…"]`, which says why.
#
# usage: [EXCUSE=root] test.sh [quick | rest | all]
#        [EXCUSE=root] test.sh CARGO_ARGUMENT… [-- TEST_ARGUMENT…]
#   quick            the tests without such a mark, for which nothing is fetched
#   rest             the tests with one
#   CARGO_ARGUMENT   of `cargo test`, to choose among all tests
#   EXCUSE           with the word `root`, a user who is not root leaves out the tests that need root
set -euo pipefail
cd "$(dirname "$0")/.."

# These tests count frames between nodes, and a node that has to wait for the CPU causes further ones.
ALONE=(cluster::growth:: mailbox::attached::a_blob{s_life,_is_attached} turn::frames::an_allocation)
# These send megabytes of gossip, for which an unoptimised node on a crowded machine needs longer than its own timeouts.
ALONE+=(p2p::gossip::{a_message_of_a_megabyte,the_memory_of_queued_messages})

say() { printf 'test: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

cargo_test() { scripts/prepare.sh cargo test "$@" "${left_out[@]/#/--skip=}"; }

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
    ! needs coturn || PATH+=:$(scripts/prepare.sh --only-paths scripts/tools/turnutils.sh)
    ! needs pebble || PATH+=:$(scripts/prepare.sh --only-paths scripts/tools/unpack.sh pebble pebble)
    ! needs nginx || PATH+=:$(scripts/prepare.sh --only-paths scripts/tools/unpack.sh nginx nginx)
    ! needs 'the last release' || WAYSTATION_RELEASED=$(scripts/with-release.sh --print)
    export WAYSTATION_RELEASED
}

# Runs a half of the tests, so many at a time for each core. Beyond four cores, more would exhaust the ports for TURN.
run_half() {
    local threads=$(($1 * ($(nproc) < 4 ? $(nproc) : 4)))
    shift
    cargo_test --test it -- "$@" "${ALONE[@]}" --test-threads 2
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$threads} cargo_test --no-fail-fast -- "$@" "${ALONE[@]/#/--skip=}"
}

# Many nodes share the process of the tests.
ulimit -n "$(ulimit -Hn)"
left_out=()

case ${1:-all} in
    quick) run_half 8 ;;
    rest | all)
        say "this fetches whatever is missing of the following, and uses sudo for the first two:
    libraries for PostgreSQL, openssl and iproute2   installed by apt-get
    PostgreSQL and PgBouncer                         unpacked into /usr/local/lib/waystation-postgres
    coturn's clients, Pebble and nginx               unpacked into the cache
    the last release of the relay                    compiled into the cache"
        provide --
        [ "${1:-}" = rest ] || run_half 8
        run_half 3 --ignored
        ;;
    *)
        [[ " $* " == *' -- '* ]] || set -- "$@" --
        provide "$@"
        cargo_test "$@" --include-ignored
        ;;
esac

if [ ${#left_out[@]} -gt 0 ]; then
    say "these tests need root, and were excused:"
    printf '    %s\n' "${left_out[@]}" >&2
fi
