"""Turns the samples of all parts into the tables of the page."""

import math
from collections.abc import Iterable
from statistics import median

from tests.attachments.scene import MB
from tests.performance.clients import ATTACHMENTS
from tests.performance.files import DISTANT_MB, LOOPBACK_MB, SMALL_FILES
from tests.performance.parts import Samples
from tests.performance.polls import IDLE_VAULTS, WEBSOCKET

REQUESTS = {
    "one-node": "20 busy agents, one node",
    "one-node-1000": "1,000 busy agents, one node",
    "two-nodes": "20 busy agents, two nodes",
    "sparse": "1,000 agents once a second, two nodes",
    "lone-request": "One request at a time, two nodes",
}
BLOBS = {
    "stores-8": "Storing, 64 clients with eight in flight",
    "stores": "Storing, 64 clients with one in flight",
    "lone-store": "Storing, one blob at a time",
    "blobs": "Delivery, 20 pairs of clients",
    "lone-blob": "Delivery, one blob at a time",
    "large-blobs": "Delivery of 256 KiB, 20 pairs",
}
CLIENT_WORKS = {"sends": "Sends", "backlog": "A backlog", "upload": "An upload", "download": "A download"}
VOICE = "voice, 200 clients"
# A client of a voice call sends a datagram every 20 ms, and gets as many.
VOICE_DATAGRAMS = 100


class Part:
    """The samples of one benchmark. Sides are numbered in the order of their first samples, so a peer is side 0."""

    def __init__(self, samples: Samples) -> None:
        self.samples = samples
        self.rows = list(dict.fromkeys(sample["row"] for sample in samples))

    def sides(self, row: str) -> list[object]:
        return list(dict.fromkeys(sample.get("side") for sample in self.samples if sample["row"] == row))

    def rounds(self, row: str, name: str = "figure", side: int = 0) -> list[float]:
        wanted = (row, self.sides(row)[side])
        return [sample[name] for sample in self.samples if (sample["row"], sample.get("side")) == wanted]

    def median(self, row: str, name: str = "figure", side: int = 0) -> float:
        return median(self.rounds(row, name, side))

    def ratios(self, row: str, name: str, side: int = 1) -> list[float]:
        return divided(self.rounds(row, name, side), self.rounds(row, name))


def divided(ours: Iterable[float], theirs: Iterable[float]) -> list[float]:
    return [one / other for one, other in zip(ours, theirs, strict=True)]


def number(value: float, digits: int = 3) -> str:
    """Rounds to significant digits."""
    if value == 0:
        return "0"
    places = digits - 1 - math.floor(math.log10(value))
    return f"{round(value, places):,.{max(places, 0)}f}"


def spread(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def seconds(value: float, never: str) -> str:
    return never if value == math.inf else f"{value:.1f} s"


def table(head: str, rows: Iterable[Iterable[str]]) -> str:
    headings = head.split(" | ")
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [headings, ["---"] * len(headings), *rows])


class Tables:
    """Each of the public methods that returns text fills the block of its name in the page."""

    def __init__(self, samples: dict[str, Samples]) -> None:
        self._parts = {name: Part(each) for name, each in samples.items()}
        self._broker, self._files, self._turn = (self._parts[name] for name in ("broker", "files", "turn"))
        self._rust, self._library = self._parts["rust"], self._parts["library"]

    def cpu_ratios(self) -> dict[str, float]:
        """Returns the ratios of the plot."""
        circuit, tls = self._parts["circuit"], self._parts["tls"]
        ratios = {f"{label} (NATS)": self._broker.ratios(row, "cpu") for row, label in REQUESTS.items()}
        ratios |= {f"{label} (JetStream)": self._broker.ratios(row, "cpu") for row, label in BLOBS.items()}
        ratios |= {
            "A file, sender and recipient (croc)": divided(self._commands_cpu(), self._files.rounds("croc cpu")),
            "A file, the relay (croc, which stores nothing)": self._file_ratios("relay cpu", "croc relay cpu"),
            "Voice calls (coturn)": self._turn.ratios(VOICE, "cpu"),
            "100 circuits, one node (rust-libp2p)": circuit.ratios("100", "cpu"),
            "100 circuits, two nodes (rust-libp2p, one node)": circuit.ratios("100", "cpu", 2),
            "TLS (nginx in front of the relay)": tls.ratios("8", "cpu"),
        }
        return {label: median(each) for label, each in ratios.items()}

    def sizing(self) -> str:
        def each_second(cpu_us: float) -> str:
            return number(1e6 / cpu_us, 2)

        plain, with_tls = (self._parts["tls"].median("memory", "bytes", side) / 1024 for side in (0, 1))
        busy, light, blob = (self._broker.median(row, "cpu", 1) for row in ("two-nodes", "sparse", "blobs"))
        caller = VOICE_DATAGRAMS * self._turn.median(VOICE, "cpu", 1)
        megabytes = LOOPBACK_MB / self._files.median("relay cpu")
        return table("Work | What it takes", [
            ["Vault requests across two busy nodes", f"A core for {each_second(busy)} a second"],
            ["The same at a light load, from many agents", f"A core for {each_second(light)} a second"],
            ["Short blobs, from the sender until they are deleted", f"A core for {each_second(blob)} a second"],
            ["Attachments, uploaded and downloaded once", f"A core for {number(megabytes, 2)} MB a second"],
            ["Voice calls through TURN", f"A core for {each_second(caller)} callers"],
            ["An idle connection, without the kernel's buffers", f"{plain:.1f} KiB, or {with_tls:.1f} KiB with TLS"],
        ])

    def behind(self) -> str:
        ratios = {f"CPU time: {label}": ratio for label, ratio in self.cpu_ratios().items()}
        for row, label in (REQUESTS | BLOBS).items():
            ratios[f"Latency: {label}"] = median(self._broker.ratios(row, "latency"))
        for way, label in {"up": "Uploading", "down": "Downloading"}.items():
            times = self._file_ratios(f"distant {way} seconds", "tcp seconds")
            ratios[f"Time: {label} a file at 100 ms (plain TCP)"] = median(times)
        distance = self._parts["distance"]
        for row in distance.rows:
            ratios[f"Time between regions: {row} (NATS)"] = median(distance.ratios(row, "trips"))
        for work, label in CLIENT_WORKS.items():
            ratios[f"CPU time of the Rust client: {label} (async-nats)"] = median(self._rust.ratios(work, "cpu"))
            ratios[f"CPU time of the library: {label} (nats.js)"] = self._library.median(f"{work}_library_to_nats")
        worst = sorted(ratios.items(), key=lambda item: -item[1])
        return table("Figure | Times the peer's", [[label, f"{ratio:.2f}"] for label, ratio in worst if ratio >= 1.05])

    def requests(self) -> str:
        return self._beside_nats(REQUESTS, "NATS")

    def blobs(self) -> str:
        return self._beside_nats(BLOBS, "JetStream")

    def files(self) -> str:
        files, gigabytes = self._files, LOOPBACK_MB * MB / 1e9

        def row(label: str, ours: list[float], theirs: list[float], unit: str) -> list[str]:
            medians = (f"{number(median(each))} {unit}" for each in (ours, theirs))
            return [label, *medians, spread(divided(ours, theirs))]

        def for_gigabyte(cpu: list[float]) -> list[float]:
            return [each / gigabytes for each in cpu]

        def rates(name: str) -> list[float]:
            return [DISTANT_MB / each for each in files.rounds(name)]

        commands, relay = self._commands_cpu(), files.rounds("relay cpu")
        rows = [
            row(f"CPU time of {whose} for a GB, beside croc", for_gigabyte(ours), for_gigabyte(files.rounds(croc)), "s")
            for whose, ours, croc in [("both commands", commands, "croc cpu"), ("the relay", relay, "croc relay cpu")]
        ]
        for way, verb in {"up": "Sending", "down": "Receiving"}.items():
            one, many = (files.rounds(f"{name} {way} seconds") for name in ("one", "many"))
            distant, plain = rates(f"distant {way} seconds"), rates("tcp seconds")
            rows += [
                row(f"{verb} {DISTANT_MB} MB at 100 ms, beside one TCP connection", distant, plain, "MB/s"),
                row(f"{verb} {SMALL_FILES} files of 1 MB at 100 ms, beside one of {SMALL_FILES} MB", many, one, "s"),
            ]
        memory = max(max(files.rounds(name)) for name in files.rows if name.endswith(" mib"))
        texts = files.rounds("text seconds")
        return table("Figure | Waystation | Comparison | Ratio", rows) + (
            f"\n\nNo command took more than {memory:.0f} MiB. The slowest of {len(texts)} texts beside a transfer at"
            f" 10 Mbit/s arrived after {max(texts):.2f} seconds."
        )

    def polls(self) -> str:
        polls = self._parts["polls"]
        return table(f"A vault waits | A request reaches it after | {IDLE_VAULTS:,} idle ones, of a core | Ratio", [
            [row, f"{polls.median(row, 'wait') * 1e3:.1f} ms", f"{polls.median(row, 'share'):.2%}",
             f"{polls.median(row, 'share') / polls.median(WEBSOCKET, 'share'):.2f}"]
            for row in polls.rows
        ])

    def clients(self) -> str:
        return table("Work | Rust, beside async-nats | Node.js, beside nats.js", [
            [label, spread(self._rust.ratios(work, "cpu")), spread(self._library.rounds(f"{work}_library_to_nats"))]
            for work, label in CLIENT_WORKS.items()
        ])

    def client_stores(self) -> str:
        stores = {"indexed_db": "Chromium with `indexedDbStore`", "file_store": "Node.js with `fileStore`"}
        block = self._library.median("group_longest_block_ms")
        output, command = (self._parts["commands"].median(option) for option in ("--output", "--exec"))
        return table("Store | Sends | A backlog", [
            [label, *(spread(self._library.rounds(f"{work}_{store}_to_no_store")) for work in ("sends", "backlog"))]
            for store, label in stores.items()
        ]) + (
            f"\n\nA first message to 1,000 recipients blocks Node's event loop for at most {block:.0f} ms at a time."
            f"\n`waystation receive` fetches {ATTACHMENTS} small attachments in {output:.0f} round trips with"
            f" `--output`, and in {command:.0f} with `--exec`."
        )

    def calls(self) -> str:
        turn = self._turn
        rows = [[row.capitalize(), *self._cpu(turn, row, "µs")] for row in turn.rows if row != "memory"]
        lost = [sum(sum(turn.rounds(row, "lost", side)) for row in turn.rows if row != "memory") for side in (1, 0)]
        return table("Load | Waystation | coturn | Ratio", [*rows, self._memory(turn, "An allocation")]) + (
            f"\n\nIn all rounds together, Waystation lost {lost[0]:,} datagrams and coturn {lost[1]:,}."
        )

    def circuits(self) -> str:
        circuit = self._parts["circuit"]
        loads = [("1", 1, "One circuit"), ("100", 1, "100 circuits"), ("100", 2, "100 circuits across two nodes")]
        rows = [[label, *self._cpu(circuit, row, "ms", side)] for row, side, label in loads]
        idle = self._memory(circuit, "An idle peer with a reservation")
        return table("Load | Waystation | rust-libp2p | Ratio", [*rows, idle])

    def tls(self) -> str:
        loads = {"1": "One request at a time", "8": "Eight agents with 16 in flight"}
        rows = [[label, *self._cpu(self._parts["tls"], row, "µs")] for row, label in loads.items()]
        return table("Load | The relay's own TLS | nginx and the relay | Ratio", rows)

    def stores(self) -> str:
        return table("Store | Per second | CPU time of the nodes | Of the database | Median delay | 99th percentile", [
            [each["row"], f"{each['rate']:,}",
             *(f"{number(each[name] * 1e6)} µs" if each[name] else "" for name in ("nodes", "database")),
             *(f"{each[name] * 1e3:.1f} ms" for name in ("median", "p99"))]
            for each in self._parts["stores"].samples
        ])

    def overload(self) -> str:
        head = "Work | Capacity | Delivered | Light users' 99th percentile | Slowest health check | Recovery"
        return table(head, [
            [*([each["row"], number(each["capacity"])] if each["side"] == "relay" else ["The same load on NATS", ""]),
             f"{each['rate']:,.0f}", seconds(each["light_p99"], "Undelivered"),
             seconds(each["slowest_check"], "Failed"),
             "Not seen" if each["recovery"] == math.inf else f"{each['recovery']} s"]
            for each in self._parts["overload"].samples
        ])

    def growth(self) -> str:
        growth = self._parts["growth"]
        sizes = range(len(nodes := growth.sides("rest")))
        rows = [
            [row[0].upper() + row[1:], *(f"{growth.median(row, 'frames', size):.1f}" for size in sizes)]
            for row in growth.rows
            if row != "rest"
        ]
        rows.append(["An idle node, of a core", *(f"{growth.median('rest', 'percent', size):.1f}%" for size in sizes)])
        return table(" | ".join(["Operation", *(f"{count} nodes" for count in nodes)]), rows)

    def failover(self) -> str:
        events = {"one node killed": "One node is killed", "rolling restart": "All three are restarted in turn"}
        return table("Event | Requests answered | Accepted and not answered | Longest time", [
            [events[each["row"]], f"{each['answered']:,}", f"{each['unanswered']:,}", f"{each['longest']} ms"]
            for each in self._parts["failover"].samples
            if each["row"] in events
        ])

    def distance(self) -> str:
        distance = self._parts["distance"]
        return table("Work | Waystation | NATS with gateways", [
            [row[0].upper() + row[1:], *(f"{distance.median(row, 'trips', side):.2f}" for side in (1, 0))]
            for row in distance.rows
        ])

    def loss(self) -> str:
        loss = self._parts["loss"]
        return table("Work for 20 recipients | Result", [
            ["Fetching 500 kB each, as a share of 20 plain connections' rate", f"{loss.median('photos', 'share'):.2f}"],
            ["Live blobs of 30 kB at 2.5 Mbit/s that arrive within a second", f"{loss.median('live', 'percent'):.0f}%"],
            ["A vault request beside them, in round trips", f"{loss.median('live', 'trips'):.2f}"],
        ])

    def _beside_nats(self, loads: dict[str, str], peer: str) -> str:
        broker = self._broker
        return table(f"Load | Per second | {peer} | CPU time | {peer} | CPU ratio | Latency ratio", [
            [label, *(number(broker.median(row, "rate", side)) for side in (1, 0)), *self._cpu(broker, row, "µs"),
             f"{median(broker.ratios(row, 'latency')):.2f}"]
            for row, label in loads.items()
        ])

    def _commands_cpu(self) -> list[float]:
        up, down = (self._files.rounds(f"loopback {way} cpu") for way in ("up", "down"))
        return [one + other for one, other in zip(up, down, strict=True)]

    def _file_ratios(self, ours: str, theirs: str) -> list[float]:
        return divided(self._files.rounds(ours), self._files.rounds(theirs))

    @staticmethod
    def _cpu(part: Part, row: str, unit: str, side: int = 1) -> list[str]:
        times = (f"{number(part.median(row, 'cpu', each))} {unit}" for each in (side, 0))
        return [*times, spread(part.ratios(row, "cpu", side))]

    @staticmethod
    def _memory(part: Part, label: str) -> list[str]:
        sizes = (f"{part.median('memory', 'bytes', side) / 1024:.1f} KiB" for side in (1, 0))
        return [f"{label}, in memory", *sizes, f"{part.ratios('memory', 'bytes')[0]:.2f}"]
