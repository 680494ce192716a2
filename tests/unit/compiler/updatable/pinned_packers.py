"""Reads the pinned outputs of the released packers."""

from __future__ import annotations

import json
import zipfile
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.weights_layout import WeightsLayout

ARCHIVE = Path(__file__).with_name("pinned_packers.zip")


@dataclass(frozen=True)
class Pin:
    name: str
    model: bytes
    summary: ModelSummary
    layout: WeightsLayout
    sha256: str


def read_pins() -> list[Pin]:
    with zipfile.ZipFile(ARCHIVE) as archive:
        stored = {n: json.loads(archive.read(n)) for n in archive.namelist() if n.endswith(".json")}
        return [
            Pin(
                name,
                archive.read(pin["model"]),
                ModelSummary.model_validate(pin["summary"]),
                WeightsLayout.model_validate(pin["layout"]),
                pin["sha256"],
            )
            for name, pin in stored.items()
        ]
