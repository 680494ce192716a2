"""Compares the cycles of updatable tree ensembles with those of ordinary ones.

    python benchmarks/updatable_trees.py [--only m4,rv32] [--only forest]

The models are fitted on scikit-learn's small data sets. Cycles are the mean of 16 unseen rows.
The exit status is 1 if an updatable module takes over 1.1 times the cycles.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

import numpy as np
from lightgbm import LGBMClassifier, LGBMRegressor
from sklearn import datasets, ensemble, svm, tree
from xgboost import XGBClassifier

from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.compiler_names import WEIGHTS_BLOCK
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog, speed
from tinymlaas.workers.compilers.native import plugin

MAX_RATIO = 1.1
BOARDS = {
    "m4": "nucleo-l4r5zi",
    "m0+": "rpi-pico",
    "rv32": "esp32-c3-devkitm-1",
    "esp32": "esp32-devkitc",
}
_SAMPLES = 16
_SEED = {"random_state": 0}
_QUIET = {"random_state": 0, "n_jobs": 1, "verbose": -1}
MODELS = {
    "forest": (ensemble.RandomForestClassifier(40, max_depth=8, **_SEED), datasets.load_digits),
    "xgboost": (XGBClassifier(n_estimators=20, max_depth=4, n_jobs=1), datasets.load_wine),
    "lightgbm": (LGBMRegressor(n_estimators=50, **_QUIET), datasets.load_diabetes),
    "isolation": (ensemble.IsolationForest(n_estimators=20, **_SEED), datasets.load_breast_cancer),
    "tree": (tree.DecisionTreeClassifier(**_SEED), datasets.load_digits),
    "svm": (svm.SVC(), datasets.load_wine),
    # No kernel was tuned on these.
    "extra-trees": (ensemble.ExtraTreesClassifier(25, **_SEED), datasets.load_breast_cancer),
    "boosted-digits": (LGBMClassifier(n_estimators=8, **_QUIET), datasets.load_digits),
}


def measure(
    model: bytes, rows: np.ndarray, board: DeviceProfile, options: dict[str, str], cache: Path
) -> tuple[int, int]:
    """Return a module's mean cycles on `rows`, and the bytes of its constants."""
    found = inspect(model, "model")
    target = board.capability_class()
    asked = {"format": found.format, "summary": found.summary, "target": target, "options": options}
    task = CompileTask(name="net", model="model", kernels="portable", **asked)
    with tempfile.TemporaryDirectory() as name:
        compiled = plugin.compile(task, found.model, Path(name))
        library = build_library(job_files.read(Path(name)), compiled, "net", target, cache=cache)
    samples = [[row[None]] for row in rows.astype(np.float32)]
    ran = run_module(
        library, "net", target, compiled, samples, cache=cache, layers=(), trace_all=True
    )
    if ran.sample_work is None:
        raise SystemExit("this machine cannot trace a module: it needs gcc, and QEMU's plugins")
    return speed.estimate_cycles(ran.sample_work.total, board) // len(rows), compiled.weight_bytes


def main() -> int:
    """Compare the chosen models on the chosen cores."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", default=[], help=", ".join([*BOARDS, *MODELS]))
    only = {word for each in parser.parse_args().only for word in each.split(",")}
    met = True
    print(f"{'model':14} {'core':6} {'ordinary':>9} {'updatable':>9}  ratio  bytes of constants")
    with tempfile.TemporaryDirectory() as cache:
        for name in [each for each in MODELS if each in only] or MODELS:
            estimator, load = MODELS[name]
            x, y = load(return_X_y=True)
            unseen, seen = np.split(np.random.default_rng(0).permutation(len(x)), [_SAMPLES])
            model = serialise_model(estimator.fit(x[seen], y[seen]))
            for core in [each for each in BOARDS if each in only] or BOARDS:
                (old, old_bytes), (new, new_bytes) = (
                    measure(model, x[unseen], catalog.get(BOARDS[core]), options, Path(cache))
                    for options in ({}, {WEIGHTS_BLOCK: "on"})
                )
                met &= new <= MAX_RATIO * old
                sizes = f"{old_bytes:8,} {new_bytes:8,}{' MISS' * (new > MAX_RATIO * old)}"
                print(f"{name:14} {core:6} {old:9,} {new:9,} {new / old:6.3f} {sizes}", flush=True)
    return int(not met)


if __name__ == "__main__":
    sys.exit(main())
