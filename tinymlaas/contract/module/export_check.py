"""Defines the record of how a model's export was compared with the framework that trained it."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable


class ExportCheck(Model):
    """Whether the graph that was compiled gave the predictions of the model's own framework.

    `checked` is false for an ONNX or TFLite file that the user exported. Otherwise `framework` has
    the library's name and version, `inputs` counts the generated inputs on which both agreed, and
    `samples` the user's own. Whoever converts the model makes this comparison; a farm does not
    repeat a client's.
    """

    checked: bool
    framework: Annotated[str, Field(max_length=80, pattern=r"^[ -~]*$")] = omittable("")
    inputs: Annotated[int, Field(ge=0, le=1 << 32)] = omittable(0)
    samples: Annotated[int, Field(ge=0, le=1 << 32)] = omittable(0)

    @property
    def text(self) -> str:
        """What the export was compared with, as manifests say it."""
        if not self.checked:
            return "not checked against its framework"
        samples_suffix = f" and {self.samples:,} of yours" if self.samples else ""
        return f"agrees with {self.framework} on {self.inputs:,} inputs{samples_suffix}"


NOT_CHECKED = ExportCheck(checked=False)
