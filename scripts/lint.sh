#!/usr/bin/env bash
# Check what the Rust compiler does not see. The linters are fetched once, by micromamba, pip and npm.
#
# Every file that git does not ignore is checked, unless scripts/lint/eslint.config.js lists it. Types are checked in all
# that lies outside tests/, and in some of the suites there. The library, in clients/js, has its own configuration.
#
# usage: lint.sh CHECK…
#   CHECK   shell, python, javascript, typescript, workflows, dependencies or advisories
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools/paths.sh

ACTIONLINT=1.7.12
CARGO_DENY=0.19.0
SHELLCHECK=0.11.0
FETCH_TIMEOUT_SECS=60

say() { printf 'lint: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

# Puts a program of conda-forge on the PATH.
use() {
    local folder
    folder=$(scripts/tools/conda.sh "$@") || exit
    PATH=$folder:$PATH
}

# Prints the files that match git's patterns, with new ones and without deleted ones.
files() {
    local file
    git ls-files --cached --others --exclude-standard -- "$@" | while read -r file; do
        [ ! -f "$file" ] || printf '%s\n' "$file"
    done
}

shell_scripts() {
    files '*.sh'
    files ':!*.sh' | xargs -d '\n' awk '/^#!.*[ \/](ba|da)?sh( |$)/ { print FILENAME } { nextfile }'
}

check_shell() {
    use shellcheck $SHELLCHECK
    shell_scripts | xargs -d '\n' shellcheck
}

check_python() {
    local target mypy=(scripts/python.sh -m mypy --strict)
    target=$(target_dir)
    scripts/python.sh -m ruff check --no-cache --quiet
    files '*.py' ':!tests' | xargs -d '\n' "${mypy[@]}" --cache-dir "$target/mypy"
    # Test functions need no annotations, and these files import older helpers, which are not checked.
    files tests/{attachments,client,harness,overload,performance,soak,sources}/'*.py' \
        'tests/nemesis/*library*.py' tests/examples/{'*chat*','*tokens',conversation}.py |
        xargs -d '\n' "${mypy[@]}" --cache-dir "$target/mypy-tests" --follow-imports silent \
            --allow-untyped-calls --allow-untyped-defs --allow-incomplete-defs
}

check_javascript() {
    local programs=scripts/lint/node_modules/.bin
    command -v npm >/dev/null || fail "npm is missing; install Node.js 26 or newer, then repeat"
    make -s library {scripts/lint,examples,examples/chat,tests/interop}/node_modules/.package-lock.json >&2
    files '*.js' '*.mjs' '*.cjs' '*.ts' ':!clients' |
        xargs -d '\n' $programs/eslint --config scripts/lint/eslint.config.js --max-warnings 0 --no-warn-ignored
    local check_types=("$programs/tsc" --noEmit --allowJs --strict --skipLibCheck --module nodenext
        --typeRoots scripts/lint/node_modules/@types --types node)
    # The examples and the tests each install js-libp2p, and one run would mix up their types.
    files '*.js' '*.mjs' '*.cjs' ':!tests' ':!clients' | xargs -d '\n' "${check_types[@]}" --checkJs
    files tests/{client,examples,nemesis}/'*js' ':!tests/client/platforms' | xargs -d '\n' "${check_types[@]}" --checkJs
    # This file asks for the check by a comment, so that the older helpers which it imports are not checked.
    "${check_types[@]}" tests/soak/traffic/peers.mjs
    $programs/tsc --project examples/chat
}

check_typescript() {
    make -s clients/js/node_modules/.package-lock.json >&2
    npm --prefix clients/js run --silent lint
    npm --prefix clients/js run --silent typecheck
}

check_workflows() {
    # Actionlint has shellcheck read the commands of the steps.
    use shellcheck $SHELLCHECK
    use actionlint $ACTIONLINT
    actionlint
}

check_dependencies() {
    use cargo-deny $CARGO_DENY
    # Its warnings are long lists of crates that are there in two versions.
    cargo-deny --locked --log-level error check --show-stats licenses bans sources
}

check_advisories() {
    use cargo-deny $CARGO_DENY
    timeout $FETCH_TIMEOUT_SECS cargo-deny fetch db </dev/null || fail "the database of advisories cannot be fetched"
    cargo-deny --locked check --disable-fetch advisories
}

[ $# -gt 0 ] || fail "usage: lint.sh CHECK…"
# One run shows all findings, so a linter that fails only sets the exit code.
status=0
set +e -o errtrace
trap status=1 ERR
for check in "$@"; do
    declare -F "check_$check" >/dev/null || fail "there is no check '$check'; the first lines of $0 list them"
    say "$check"
    "check_$check"
done
[ $status = 0 ]
