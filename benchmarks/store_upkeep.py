"""Times `store gc --dry-run` and `store backup` on a SeaweedFS that takes 25 ms for each request.

    python benchmarks/store_upkeep.py [--against COMMIT] [--records N]...

The bucket has job records of 4 kB, which share ten modules, and grows to each number of records in
turn. With `--against`, the commands of that commit run too, on the first number.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from scripts import commits
from tests.support import running
from tests.support.storage.stored_modules import store_module
from tinymlaas.contract.digest import sha256
from tinymlaas.storage import keys
from tinymlaas.storage.s3 import S3Store, open_s3

_REQUEST_SECONDS = 0.025
_MODULES = 10
_RECORD_BYTES = 4000
_PEAK = re.compile(r"VmHWM:\s*(\d+)")
_COMMANDS = {"gc": ("gc", "--older-than", "30d", "--dry-run"), "backup": ("backup", "backup")}


class Cost(NamedTuple):
    """What one command has taken."""

    seconds: float
    processor_seconds: float
    mebibytes: float


@contextlib.contextmanager
def _delay_requests(endpoint: str) -> Iterator[str]:
    """Yield the endpoint of a relay that holds back what clients send. Reads are one piece each."""
    server_address = urlsplit(endpoint)

    async def pass_on(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float
    ) -> None:
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if seconds:
                    await asyncio.sleep(seconds)
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection(
            server_address.hostname, server_address.port
        )
        await asyncio.gather(
            pass_on(reader, requests, _REQUEST_SECONDS), pass_on(answers, writer, 0.0)
        )

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(relay, "127.0.0.1", 0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        loop.call_soon_threadsafe(server.close)


def _add_records(store: S3Store, modules: list[str], numbers: range) -> None:
    def add_record(number: int) -> None:
        digests = [modules[number % _MODULES], sha256(str(number).encode())]
        record = json.dumps({"digests": digests, "report": "some words " * (_RECORD_BYTES // 11)})
        store.overwrite(keys.job_result("acme", f"job-{number}"), record.encode())

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add_record, numbers))


def _measure(tree: Path, command: str, variables: dict[str, str]) -> Cost:
    with tempfile.TemporaryDirectory() as folder:
        environment = variables | {"HOME": folder, "PYTHONPATH": str(tree)}
        arguments = [sys.executable, "-m", "tinymlaas", "store", *_COMMANDS[command]]
        began = time.monotonic()
        with subprocess.Popen(
            [*arguments, "--json"], cwd=folder, env=environment, stdout=subprocess.DEVNULL
        ) as process:
            # `ru_maxrss` would include this process, from which the command is forked.
            peak_kibibytes = 0
            while not (end := os.wait4(process.pid, os.WNOHANG))[0]:
                facts = Path(f"/proc/{process.pid}/status").read_text(encoding="utf-8")
                peak_kibibytes = max([peak_kibibytes, *map(int, _PEAK.findall(facts))])
                time.sleep(0.05)
        _, status, usage = end
        seconds = time.monotonic() - began
    if status:
        raise SystemExit(f"store {command} has failed")
    return Cost(seconds, usage.ru_utime + usage.ru_stime, peak_kibibytes / 1024)


def _show(label: str, cost: Cost, first_cost: Cost) -> None:
    print(
        f"{label:40} {cost.seconds:6.1f} s, {cost.seconds / first_cost.seconds:5.1f} times the "
        f"first; {cost.processor_seconds:5.1f} processor s, {cost.mebibytes:.0f} MiB",
        flush=True,
    )


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--against", metavar="COMMIT")
    parser.add_argument("--records", type=int, action="append", help="default: 5000 and 50000")
    options = parser.parse_args()
    variables = running.s3_variables()
    os.environ.update(variables)
    store = open_s3("upkeep", endpoint=variables["TINYMLAAS_S3_ENDPOINT"])
    modules = [store_module(store, f"model-{number}").digest for number in range(_MODULES)]
    first_costs: dict[str, Cost] = {}
    stored_count = 0
    with _delay_requests(variables["TINYMLAAS_S3_ENDPOINT"]) as endpoint:
        variables = variables | {"TINYMLAAS_S3_ENDPOINT": endpoint, "TINYMLAAS_S3_BUCKET": "upkeep"}
        for count in sorted(options.records or (5000, 50_000)):
            _add_records(store, modules, range(stored_count, count))
            for command in _COMMANDS:
                cost = _measure(commits.ROOT, command, variables)
                _show(f"{command}, {count:,} records", cost, first_costs.setdefault(command, cost))
                if options.against and not stored_count:
                    with commits.tree_of(options.against) as tree:
                        former_cost = _measure(tree, command, variables)
                    _show(f"the same at {options.against}", former_cost, cost)
            stored_count = count


if __name__ == "__main__":
    main()
