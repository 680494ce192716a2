"""Evaluates given outputs, and picks a metric from the result."""

import numpy as np

from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context


def of(original, module, **context) -> Evaluation:
    return evaluate(None if original is None else [original], [module], Context(["y"], **context))


def metric(evaluation, name, part=None):
    (found,) = (each for each in evaluation.metrics if (each.name, each.part) == (name, part))
    return found


def softmax(x, axis=-1):
    return np.exp(x) / np.exp(x).sum(axis, keepdims=True)
