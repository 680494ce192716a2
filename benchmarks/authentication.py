"""Measures what signing and verifying stored results adds to a new job on a warm farm.

    python benchmarks/authentication.py

The results that a job has stored are signed again by real signer processes, and verified. Each is
given a signer and a keyring that are opened anew, and more reads than it gets, so the figure is an
upper bound. The exit status is 1 if that exceeds 5% of the farm's processor time for the job.
"""

from __future__ import annotations

import os
import shlex
import sys
import time
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.reuse import BOARDS, DIGITS, private_farm, retrain
from scripts import commits
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.module.signing.result_keys import PoolResultKeys, WorkerResultSigner
from tinymlaas.module.signing.signer_process import SignerProcess
from tinymlaas.storage.keys import Key, pool_of_result
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.s3 import reopen_s3
from tinymlaas.system.observability.process_tree import processor_seconds
from tinymlaas.system.settings import Settings, from_environment

MAX_SHARE = 0.05
_READS = 2  # of each result; a new job reads only its winner's outcome and the shared steps
_ROUNDS = 20  # a process's time is counted in ticks of 10 ms


def measure_pool(pool: str, results: dict[Key, bytes], settings: Settings) -> float:
    """Return the processor seconds that it takes to sign and verify the results of `pool`."""
    store = MemoryStore()
    own = {key: data for key, data in results.items() if pool_of_result(key) == pool}
    with SignerProcess(settings.keys, pool) as process:
        socket = process.ensure_running()

        def read_clock() -> float:
            seconds = processor_seconds(process.pid) if process.pid else None
            if seconds is None:
                raise SystemExit("the signer has ended")
            return time.process_time() + seconds

        before = read_clock()
        for key, data in [*own.items()] * _ROUNDS:
            signer = WorkerResultSigner(pool, RemoteSigner(socket), settings)
            signer.authenticate(store).overwrite(key, data)
            reader = AuthenticatedStore(store, pool_keys=PoolResultKeys(settings))
            for _ in range(_READS):
                reader.get(key)
        return (read_clock() - before) / _ROUNDS


def main() -> int:
    """Print the share of authentication in a new job."""
    with private_farm(commits.ROOT, workers=1) as farm:
        state = farm.folder / "farm"
        for line in (state / "operator.env").read_text().splitlines():
            name, _, value = shlex.split(line)[1].partition("=")
            os.environ[name] = value
        settings = replace(from_environment(), keys=state / "keys")
        bucket = reopen_s3(
            os.environ["TINYMLAAS_S3_BUCKET"], endpoint=os.environ["TINYMLAAS_S3_ENDPOINT"]
        )
        for seed in (1, 2):  # warms both workers of `prepare`
            farm.compile(retrain(DIGITS, seed, farm.folder), BOARDS[:1])
        earlier = set(bucket.list())
        job_seconds, _ = farm.compile(retrain(DIGITS, 3, farm.folder), BOARDS[:1])
        new = (info.key for info in set(bucket.list()) - earlier)
        results = {key: bucket.get(key) for key in new if pool_of_result(key)}
        seconds = sum(measure_pool(pool, results, settings) for pool in ("prepare", "native"))
    share = seconds / job_seconds
    print(
        f"{len(results)} results take {1000 * seconds:.0f} ms of {job_seconds:.1f} s: {share:.1%}"
    )
    return int(share > MAX_SHARE)


if __name__ == "__main__":
    sys.exit(main())
