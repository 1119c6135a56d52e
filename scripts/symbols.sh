#!/usr/bin/env bash
# Fail if a Linux binary needs newer libraries than those of Red Hat 9, the oldest system that a release runs on.
#
# usage: symbols.sh BINARY
set -euo pipefail

NEWEST=(GLIBC_2.34 GLIBCXX_3.4.29 CXXABI_1.3.13)

# The second column has the flags. The loader does not insist on a weak version, which has 0x02 there.
needed=$(objdump --private-headers "${1:?usage: symbols.sh BINARY}" | awk '$2 == "0x00" { print $4 }')
for allowed in "${NEWEST[@]}"; do
    newest=$(printf '%s\n' "$needed" "$allowed" | grep "^${allowed%_*}_[0-9]" | sort --version-sort | tail -n 1)
    [ "$newest" != "$allowed" ] || continue
    printf 'symbols: %s needs %s, but Red Hat 9 has only %s:\n' "$1" "$newest" "$allowed" >&2
    objdump --dynamic-syms --demangle "$1" | grep -wF "$newest" >&2
    exit 1
done
