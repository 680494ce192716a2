"""Tells which kinds of files a folder has, if none of them can be read as samples."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import walk

_MAX_KINDS = 3
_ADVICE = {
    file_types.OTHER_AUDIO: "convert recordings such as {} to WAV",
    file_types.OTHER_PICTURE: "convert pictures such as {} to PNG",
    file_types.WORKBOOK: "save workbooks such as {} as CSV",
    file_types.ZIP: "unpack ZIP files such as {}, each into a folder of its name",
    file_types.JSON: "only Edge Impulse's JSON is read, so convert files such as {} to CSV",
}
_OTHER_ADVICE = "convert files such as {} to CSV, NumPy, WAV, PNG or JPEG"


def describe_unreadable_files(folder: Path) -> str:
    """Return what completes "the folder …": its commonest kinds of files, and what to do."""
    by_suffix = defaultdict[str, list[Path]](list)
    for file in walk(folder):
        by_suffix[file.suffix.lower()].append(file)
    if not by_suffix:
        return "has no files: give it logs, sound files or pictures"
    kinds = sorted(by_suffix.values(), key=len, reverse=True)
    counts = [_count_files(files) for files in kinds[:_MAX_KINDS]]
    if rest_count := sum(map(len, kinds[_MAX_KINDS:])):
        counts.append(f"{rest_count:,} more")
    example = kinds[0][0]
    advice = next((_ADVICE[kind] for kind in _ADVICE if kind.has_suffix(example)), _OTHER_ADVICE)
    return path_text(
        f"has no file that can be read as samples, only {', '.join(counts)}: "
        + advice.format(example.name[:80])
    )


def _count_files(files: list[Path]) -> str:
    noun = "files" if files[1:] else "file"
    suffix = files[0].suffix.lower()[:20]
    return (
        f"{len(files):,} {suffix} {noun}" if suffix else f"{len(files):,} {noun} without a suffix"
    )
