"""Times the reading of data sets for `train`, beside another checkout or within a farm's limit.

    python -m benchmarks.read_speed CHECKOUT    # which has its own .venv
    python -m benchmarks.read_speed --farm

Times are processor seconds, the best of three. The search for copies is also shown apart.
"""

from __future__ import annotations

import io
import subprocess
import sys
import time
import wave
import zipfile
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

# The count of files, the readings of each, its headings, and the form of a line.
LOGS = {
    "short logs": (1000, 100, "time_ms,x,y,z\n", "{0},{1:.3f},{2:.3f},{3:.3f}\n"),
    "no headings": (600, 100, "", "{1:.3f},{2:.3f},{3:.3f}\n"),
    "labels in rows": (200, 500, "time_ms,x,y,z,label\n", "{0},{1:.3f},{2:.3f},{3:.3f},walk\n"),
    "long logs": (8, 20_000, "time_ms,x,y,z\n", "{0},{1:.3f},{2:.3f},{3:.3f}\n"),
}
SOUNDS = 300
FARM_FILES = 49_996  # with four folders, as many as a farm unpacks
TIMER = """
import sys, time
from tinymlaas.contract.job.training import Training
try:
    from tinymlaas.data.samples.training_sets import given_recordings
except ImportError:  # the other checkout may have them here
    from tinymlaas.data.samples.readers.training_sets import given_recordings
ReadOptions = given_recordings.ReadOptions
readers = (given_recordings.read_for_training, given_recordings.read_recordings)
for read, more in zip(readers, ([Training()], [])):
    times = []
    for _ in range(3):
        start = time.process_time()
        read(sys.argv[1], None, ReadOptions(), *more)
        times.append(time.process_time() - start)
    print(min(times))
"""
_RANDOM = np.random.default_rng(0)


def make_log(readings: int, headings: str, form: str) -> bytes:
    """Return a log of noise."""
    rows = enumerate(_RANDOM.normal(0, 1, (readings, 3)).tolist())
    return (headings + "".join(form.format(10 * index, *row) for index, row in rows)).encode()


def make_sound() -> bytes:
    """Return a WAV file with a second of noise."""
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 2, 16_000, 0, "NONE", ""))
        sound.writeframes(_RANDOM.integers(-9999, 9999, 16_000, np.int16).tobytes())
    return file.getvalue()


def measure(checkout: Path, folder: str) -> list[float]:
    """Return the seconds that a `checkout` takes with the search for copies, and without it."""
    command = [str(checkout / ".venv/bin/python"), "-B", "-W", "ignore", "-c", TIMER, folder]
    return [*map(float, subprocess.check_output(command, cwd=checkout).split())]


def compare(other: Path) -> None:
    """Print the times of this checkout and of the `other` for each kind of data set."""
    for name in (*LOGS, "WAV files"):
        with TemporaryDirectory() as folder:
            count = LOGS[name][0] if name in LOGS else SOUNDS
            for number in range(count):
                path = Path(folder, f"class{number % 4}", f"{number}.csv")
                path.parent.mkdir(exist_ok=True)
                if name in LOGS:
                    path.write_bytes(make_log(*LOGS[name][1:]))
                else:
                    path.with_suffix(".wav").write_bytes(make_sound())
            before = measure(other, folder)[0]
            whole, without_search = measure(Path(__file__).resolve().parents[1], folder)
        print(
            f"{name}: {whole:.2f} s against {before:.2f} s, {whole / before:.2f} times; "
            f"without the search for copies {without_search / before:.2f} times",
            flush=True,
        )


def read_as_a_farm() -> None:
    """Unpack and read a ZIP file of small logs in the sandbox, as a farm's worker does."""
    from tinymlaas import sandbox
    from tinymlaas.contract.digest import sha256
    from tinymlaas.contract.job.unpacking import UnpackTask
    from tinymlaas.workers.build.inspection import unpacked_files

    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        for number in range(FARM_FILES):
            archive.writestr(f"class{number % 4}/{number}.csv", make_log(*LOGS["short logs"][1:]))
    data = file.getvalue()
    upload = {"filename": "logs.zip", "digest": sha256(data)}
    task = UnpackTask.model_validate({"file": upload, "role": "recordings"})
    with TemporaryDirectory() as folder, chdir(folder):  # the sandbox tells no processor time
        start = time.process_time()
        unpacked_files.read_upload(data, task)
        print(f"outside the sandbox: {time.process_time() - start:.0f} processor seconds")
    start = time.monotonic()
    content = sandbox.call(
        unpacked_files.read_upload,
        data,
        task,
        step=sandbox.WorkKind.INSPECT,
        what="unpacking logs.zip",
        files=1 << 30,
    )
    files = content.data_set.files if content.data_set else 0
    print(f"read {files:,} files in {time.monotonic() - start:.0f} s by the clock")


if __name__ == "__main__":
    if sys.argv[1:] == ["--farm"]:
        read_as_a_farm()
    else:
        compare(Path(sys.argv[1]).resolve())
