"""Lays out a compiled module for a notebook, as HTML and as plain text.

The words are those of `tinymlaas compile --profile`, with options spelt for Python.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports import summary
from tinymlaas.client.reports.layer_names import rename_layers
from tinymlaas.client.reports.layer_times import describe_scaling, scale_to_stated_time
from tinymlaas.client.reports.report_text import (
    LAYER_PROFILE_COLUMNS,
    layer_profile_cells,
    sanitise,
)
from tinymlaas.client.reports.tables import ReportTable
from tinymlaas.client.reports.templating import Templates
from tinymlaas.client.reports.training import list_training_tables
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.requests.spelling import PYTHON
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.module.archive import Archive

_MAX_LAYERS = 40
_LABEL_COLUMNS = 12  # the width of a fact's label in plain text, in characters
_NAME_COLUMNS = 2  # the table's first columns, which hold names and not numbers
_HEADINGS = ("layer", "operator", *LAYER_PROFILE_COLUMNS)
_TEMPLATES = Templates()


@dataclass(frozen=True)
class ModuleDisplay:
    """The labelled `facts` of a module, and its `tables`; the last lacks `omitted` layers."""

    file: str
    verdict: str
    facts: Sequence[tuple[str, str]]
    tables: Sequence[ReportTable]
    omitted: int

    def to_html(self) -> str:
        """Return an HTML fragment that takes its colours from the page, and has no script."""
        return _TEMPLATES.render_page("module.html", **vars(self), footnote=self._footnote).decode()

    def to_text(self) -> str:
        """Return the same as lines of text."""
        facts = (("module", self.file), *self.facts)
        lines = [f"{label:<{_LABEL_COLUMNS}}{sanitise(text)}" for label, text in facts]
        lines += (line for table in self.tables for line in ("", *table.to_lines()))
        return "\n".join([*lines, self._footnote] if self.omitted else lines)

    @property
    def _footnote(self) -> str:
        return f"and {self.omitted:,} faster layers; the report has all"


def describe_module(
    path: Path,
    result: CompileResult,
    remarks: Iterable[str],
    board: DeviceProfile | None,
    archive: Archive,
    layer_names: Mapping[str, str],
    *,
    has_job: bool,
) -> ModuleDisplay:
    """Return what is shown of the module at `path`, which is the winner of `result`.

    `has_job` says that `result` comes from the job that built the module. Without that job or a
    training, it is not known whether the accuracy was measured, so that row is left out.
    """
    facts = [
        # `PYTHON` respells the command line's flags in a text as Python's keyword arguments.
        (label, PYTHON(text))
        for label, text in summary.brief(result, board, archive.manifest)
        if has_job or result.training or label != "accuracy"
    ]
    input_row_index = next(
        (index for index, (label, _) in enumerate(facts) if label == "precision"), len(facts)
    )
    facts.insert(input_row_index, ("input", summary.describe_inputs(archive.manifest)))
    facts += [("note", note) for note in summary.notes_to_show(remarks, details=False)]
    profile = board and profile_of(archive, board)
    profile = profile and rename_layers(profile, result, layer_names, archive.manifest)
    winner = result.candidates[result.chosen or 0]
    title = describe_scaling(profile, winner) if profile else ""
    profile = profile and scale_to_stated_time(profile, winner)
    layers = _list_slowest_layers(profile) if profile else []
    omitted = len(profile.layers) - len(layers) if profile else 0
    tables = list_training_tables(result.training, board) if result.training else []
    tables += [ReportTable(title, _HEADINGS, layers, _NAME_COLUMNS)] if layers else []
    return ModuleDisplay(str(path), winner.verdict, facts, tables, omitted)


def _list_slowest_layers(profile: ModuleProfile) -> list[tuple[str, ...]]:
    """Return a row for each of the layers with the most cycles, in the model's order."""
    by_cycles = sorted(
        enumerate(profile.layers), key=lambda numbered_layer: -numbered_layer[1].cycles
    )
    return [
        (layer.name, _describe_operator(layer), *layer_profile_cells(layer, profile))
        for _, layer in sorted(
            by_cycles[:_MAX_LAYERS], key=lambda numbered_layer: numbered_layer[0]
        )
    ]


def _describe_operator(layer: LayerProfile) -> str:
    return f"{layer.operator} ({layer.why_slow})" if layer.why_slow else layer.operator
