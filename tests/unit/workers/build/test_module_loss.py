"""The original's outputs travel from the pool that compresses to the one that measures."""

from dataclasses import replace

import numpy as np

from tinymlaas.contract.models.evaluation import Criteria, MetricName
from tinymlaas.data.evaluate.meanings import Context, infer_meanings
from tinymlaas.prepare.compression import judging
from tinymlaas.workers.build.evaluation.module_loss import decode_outputs, encode_original_outputs


def test_autoencoder_is_evaluated_alike_by_both_pools():
    signal, noise, more = np.random.default_rng(0).normal(size=(3, 200, 6))
    labels = (np.arange(200) >= 150).astype(int)
    want = signal + noise * (0.1 + 0.3 * labels[:, None])
    context = Context(["y"], labels=labels, signal=signal, overlap=2.5)
    checking = judging.HeldOutSet(True, np.arange(200), [want], context)
    checking = replace(checking, meanings=infer_meanings([want], context))
    got = (want + more / 10)[:, None]
    there = judging.measure_loss(
        decode_outputs(encode_original_outputs(checking), ["y"], Criteria()), got
    )
    assert there == judging.measure_loss(checking, got)
    assert MetricName.AUC in {each.name for each in there.evaluation.metrics}
