"""Tests the JavaScript library in Chromium, in Firefox and as a package, against real nodes: `make client`."""

import argparse
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import admission
import attachments
import connection
import mls
import order
import packed
import peers
import platforms
import push
import storage
from report import Report
from scene import Options, Scene, new_scene

Check = Callable[[Scene], None]

# The first two mostly wait, so the others run beside them.
SIDE_BY_SIDE = 3
CHECKS: list[Check] = [
    connection.a_page_notices_a_frozen_node_and_moves_to_another,
    connection.a_page_keeps_its_connection_through_idle_timeouts,
    push.a_blob_at_another_node_wakes_the_worker_of_a_closed_page_in_firefox,
    admission.a_page_renews_its_token_is_told_of_refusals_and_gets_turn_credentials,
    packed.the_packed_library_runs_its_first_example_in_node_and_built_by_vite,
    peers.libp2p_peers_and_the_shell_write_to_offline_peers_across_nodes_and_regions,
    peers.libp2p_peers_do_so_with_tokens_and_a_stranger_is_refused,
    mls.an_mls_member_who_was_away_for_ten_commits_loses_no_line,
    attachments.on_rocksdb_a_page_streams_an_attachment_to_its_disk_and_messages_pass_it,
    attachments.on_postgres_a_page_streams_an_attachment_to_its_disk_and_messages_pass_it,
    order.later_messages_pass_those_on_a_dead_nodes_disk_and_sequence_sorts_them,
    order.with_postgres_the_order_outlives_a_node,
    storage.an_open_tab_sends_what_a_closed_one_has_left,
    storage.the_outbox_outlives_a_reload,
    storage.an_outbox_that_two_tabs_share_arrives_once,
    storage.only_one_of_two_tabs_handles_a_message,
    storage.a_visit_and_an_open_page_handle_each_message_once,
    platforms.the_packed_library_runs_in_bun_deno_vue_next_and_with_the_globals_of_react_native,
]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the waystation to run")
    parser.add_argument("postgres", type=Path, help="the folder of PostgreSQL's programs")
    parser.add_argument("--only", default="", metavar="WORD", help="run the checks that have this in their names")
    parser.add_argument("--idle-seconds", type=int, default=6, help="the idle timeout to outlast; nodes have 300")
    parser.add_argument("--megabytes", type=int, default=2, help="the size of the attachment; 500 or more is judged")
    arguments = parser.parse_args()
    options = Options(arguments.binary.resolve(), arguments.postgres, arguments.idle_seconds, arguments.megabytes)
    if not (checks := [check for check in CHECKS if arguments.only in check.__name__]):
        parser.error(f"no check has '{arguments.only}' in its name")
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    report = Report()

    def run(check: Check) -> None:
        name = check.__name__.replace("_", " ")
        with report.check(name), new_scene(options) as scene:
            check(scene)

    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        list(pool.map(run, checks))
    print(report)
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
