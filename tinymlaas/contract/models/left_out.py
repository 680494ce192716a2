"""Defines what a figure leaves out of the data that the user gave."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model

MAX_CLASSES = 64
MAX_NAME_CHARS = 80
_NAMED_CLASSES = 5


class LeftOut(Model):
    """The parts of a data set that a figure does not cover.

    Attributes:
        files: The files of a folder that gave no sample.
        samples: The further samples that were not scored.
        classes: The first of the classes that were left out whole.
    """

    files: Annotated[int, Field(ge=0)] = 0
    samples: Annotated[int, Field(ge=0)] = 0
    classes: Annotated[
        tuple[Annotated[str, Field(max_length=MAX_NAME_CHARS)], ...], Field(max_length=MAX_CLASSES)
    ] = ()

    def __bool__(self) -> bool:
        return bool(self.files or self.samples or self.classes)

    def add(self, *, files: int = 0, samples: int = 0, classes: Iterable[str] = ()) -> LeftOut:
        """Return a copy that also counts these."""
        names = sorted({*self.classes, *(name[:MAX_NAME_CHARS] for name in classes)})
        return LeftOut(
            files=self.files + files,
            samples=self.samples + samples,
            classes=tuple(names[:MAX_CLASSES]),
        )


def format_left_out(left_out: LeftOut | None) -> str:
    """Return the end of a figure's line, such as "; left out: 4 files, the class 'jog'"."""
    if not left_out:
        return ""
    counts = {"file": left_out.files, "sample": left_out.samples}
    parts = [f"{count:,} {unit}{'s' * (count > 1)}" for unit, count in counts.items() if count]
    if classes := left_out.classes:
        names = ", ".join(map(repr, classes[:_NAMED_CLASSES]))
        remainder = " and more" if len(classes) > _NAMED_CLASSES else ""
        parts.append(f"the class{'es' * (len(classes) > 1)} {names}{remainder}")
    return f"; left out: {', '.join(parts)}"
