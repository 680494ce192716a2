"""What devices report after they have run two modules on the same inputs."""

from __future__ import annotations

import numpy as np

from tests.support.devices.rollout_world import IMAGE
from tinymlaas.contract.fleets.field import AnswerComparison, Moments
from tinymlaas.contract.models.evaluation import Meaning

CLASSIFIER = IMAGE.model_copy(update={"meaning": Meaning.PROBABILITIES})
DAY = 86_400


def of_values(former: np.ndarray, new: np.ndarray, **more: object) -> AnswerComparison:
    former, new = former.reshape(len(former), -1), new.reshape(len(new), -1)
    sums = former.mean(0), former.var(0), new.mean(0), new.var(0), ((new - former) ** 2).mean(0)
    was, now = (
        each.argmax(1) if each.shape[1] > 1 else each[:, 0] >= 0.5 for each in (former, new)
    )
    bins = (np.bincount(each, minlength=16).tolist() for each in (was, now, was[was == now]))
    return AnswerComparison(
        **{"version": 2, "former": 1, "running": True, "until": DAY, "compared": len(former)}
        | more,
        **dict(zip(("former_classes", "classes", "kept"), bins, strict=True)),
        changed=(was != now).sum(),
        elements=former.shape[1],
        values=tuple(Moments(*row) for row in np.transpose(sums).tolist()),
    )
