"""Reads samples for a network that starts at its features: these, or a sensor's signal."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.features import GivenFeatures, front_end
from tinymlaas.models.samples.loading import Loaded, ModelTensors, load
from tinymlaas.models.user_files.excerpts import ExcerptReader


def load_featured(
    file: ExcerptReader,
    name: str,
    ends: ModelTensors,
    features: GivenFeatures | None,
    limit: int | None,
) -> Loaded:
    """Call `load`; a sensor's samples become the `features` that the network takes.

    Raises:
        UsageError: see `load`; or the features do not go with the network.
    """
    if features is None or not ends.inputs:
        return load(file, name, ends, limit)
    from tinymlaas.models.features.extraction import Extractor

    made = front_end(features, ends.inputs[0], continuous=False, fpu=True)
    sensed = replace(ends, inputs=(made.input, *ends.inputs[1:]), front_end=made)
    try:
        found = load(file, name, sensed, limit)
    except UsageError as as_signal:
        file.seek(0)
        try:
            return load(file, name, ends, limit)
        except UsageError:
            raise as_signal from None
    extractor = Extractor(made)
    computed = np.stack([extractor([clip])[0] for clip in found.inputs[0]])
    return replace(found, inputs=[computed, *found.inputs[1:]])
