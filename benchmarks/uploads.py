"""Measures what unpacking an upload costs a worker, at a usual size and at ten times that.

    python benchmarks/uploads.py

Each upload is read in a sandbox job, as on a farm. Its time is processor time, with the import of
the readers. Its memory is the job's peak resident size plus the files in its tmpfs.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.integration.client.inputs import files
from tinymlaas import sandbox
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.job.unpacking import FileRole, UnpackTask
from tinymlaas.sandbox.configuration import configure_sandbox

CASES: dict[str, tuple[FileRole, Callable[[Path, int], None]]] = {
    "ONNX with 1 MiB of weights": ("model", lambda to, n: files.write_onnx(to, 1024 * n)),
    "500 pictures of 96 × 96": ("data", lambda to, n: files.write_pictures(to, 500 * n, 96)),
    "150 sounds of a second": ("recordings", lambda to, n: files.write_sounds(to, 150 * n, 16000)),
    "100 logs of 1,000 rows": ("recordings", lambda to, n: files.write_logs(to, 100 * n, 1000)),
}
# The sandbox shows a job only the installed package, so this travels as text.
_MEASURE = """
import resource, shutil, time
from tinymlaas.workers.build.inspection.unpacked_files import read_upload
read_upload(data, task)
peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
print("measured", time.process_time(), (peak + shutil.disk_usage(".").used) >> 20, flush=True)
"""


def measure(role: FileRole, write: Callable[[Path, int], None], scale: int) -> str:
    """Return the size, time and memory of one upload, as a table's cell."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch, "upload")
        folder.mkdir()
        write(folder, scale)
        data = files.zip_folder(folder).read_bytes()
        task = UnpackTask(file=ModelFile(digest="0" * 64, filename="upload.zip"), role=role)
        log = Path(scratch, "log")
        sandbox.call(
            "builtins:exec",
            _MEASURE,
            {"data": data, "task": task},
            returns=type(None),
            step=sandbox.WorkKind.INSPECT,
            what="unpacking",
            log=log,
        )
        seconds, mebibytes = log.read_text().rpartition("measured")[2].split()[:2]
    return f"{len(data) / 2**20:.1f} MiB zipped: {float(seconds):.1f} s, {mebibytes} MiB"


def main() -> None:
    """Print a row for each kind of upload."""
    configure_sandbox()
    print("| upload | as stated | ten times as much |\n| --- | --- | --- |")
    for name, (role, write) in CASES.items():
        print(f"| {name} | {measure(role, write, 1)} | {measure(role, write, 10)} |", flush=True)


if __name__ == "__main__":
    main()
