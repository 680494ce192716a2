"""Finds the models of MLPerf Tiny for benchmarks and tests; see benchmarks/README.md."""

from __future__ import annotations

import argparse
import os
from pathlib import Path

FOLDER = Path(os.environ.get("MLPERF_TINY") or Path(__file__).parents[3] / "out" / "mlperf-tiny")
MISSING = "MLPerf Tiny's models are not there: see benchmarks/README.md#get-the-models"


def add_option(parser: argparse.ArgumentParser) -> None:
    """Let the user name the models' folder."""
    what = "the folder of MLPerf Tiny's models; default: $MLPERF_TINY, or out/mlperf-tiny"
    parser.add_argument("--mlperf", type=Path, default=FOLDER, metavar="DIR", help=what)
