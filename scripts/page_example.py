"""Write the recordings of the page's example of training: ``python -m scripts.page_example``.

They are a part of those in examples/motion/, and carry the licence of the package seglearn.
"""

from __future__ import annotations

import zipfile
from importlib.metadata import distribution
from pathlib import Path

import numpy as np

ARCHIVE = Path(__file__).parents[1] / "tinymlaas/farm/web/app/example/exercises.zip"
_EXERCISES = {"ABD": "abduction", "ER": "rotation", "PEN": "pendulum", "ROW": "rowing"}
_RECORDED_HZ = 50
_AVERAGED_READINGS = 4
_STEP_SECONDS = _AVERAGED_READINGS / _RECORDED_HZ
_KEPT = slice(4 * _RECORDED_HZ, 12 * _RECORDED_HZ)  # eight seconds keep the training short


def make_files() -> dict[str, str]:
    """Return the licence and a log of the accelerometer for each recording, by their paths."""
    package = distribution("seglearn")
    source = str(package.locate_file("seglearn/data/watch_dataset.npy"))
    data = np.load(source, allow_pickle=True).item()
    files = {"LICENSE": package.read_text("LICENSE") or ""}
    recordings = zip(data["X"], data["y"], data["subject"], strict=True)
    for number, (raw, label, person) in enumerate(recordings):
        if exercise := _EXERCISES.get(data["y_labels"][label]):
            readings = raw[_KEPT, :3].reshape(-1, _AVERAGED_READINGS, 3).mean(axis=1)
            rows = (
                f"{step * _STEP_SECONDS:.2f},{person},{x:.2f},{y:.2f},{z:.2f}\n"
                for step, (x, y, z) in enumerate(readings)
            )
            files[f"{exercise}/{number}.csv"] = "time_s,subject,accX,accY,accZ\n" + "".join(rows)
    return files


def main() -> None:
    """Write the archive, without the times of its files."""
    with zipfile.ZipFile(ARCHIVE, "w") as archive:
        for path, text in sorted(make_files().items()):
            archive.writestr(zipfile.ZipInfo(f"exercises/{path}"), text, zipfile.ZIP_DEFLATED, 9)


if __name__ == "__main__":
    main()
