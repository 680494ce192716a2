"""A classical model's file is converted only if the store lacks its conversion."""

from __future__ import annotations

import pickle
from pathlib import Path

import numpy as np
import pytest
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer
from sklearn.tree import DecisionTreeClassifier

from tinymlaas.client.orders.stored_conversions import convert_file_once
from tinymlaas.prepare.frameworks import dispatch
from tinymlaas.prepare.frameworks.classical import files
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES, UserSamples
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore

X = np.random.default_rng(0).normal(size=(60, 3)).astype(np.float32)


def double(x):
    return 2 * x


@pytest.mark.parametrize(("steps", "is_reused"), [((), True), ((double,), False)])
def test_a_stored_conversion_is_reused_unless_it_has_the_users_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steps, is_reused
):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    calls = []

    def convert_here(_converter, data, name, samples):
        calls.append(name)
        return files.convert_file(data, name, samples)

    monkeypatch.setattr(dispatch, "_call_in_subprocess", convert_here)
    pipeline = make_pipeline(*map(FunctionTransformer, steps), DecisionTreeClassifier())
    data = pickle.dumps(pipeline.fit(X, X[:, 0] > 0))

    def convert(samples: UserSamples = NO_SAMPLES):
        calls.clear()
        return convert_file_once(data, "tree.pkl", lambda: samples, dispatch.convert_file)

    first = convert()
    convert()
    assert calls, "no job has stored it"
    DirectoryStore(tmp_path / "store").put(keys.blob_of(first.model), first.model)
    second = convert()
    assert bool(calls) != is_reused
    assert vars(second) == vars(first) | {"is_reusable": False}
    convert(UserSamples(quantises=True))
    assert calls, "other samples need their own comparison"
    monkeypatch.setattr("tinymlaas.client.orders.stored_conversions._MAX_NOTES", 1)
    convert_file_once(data, "other.pkl", lambda: NO_SAMPLES, dispatch.convert_file)
    assert len([*tmp_path.glob("cache/*/conversions/*")]) == int(is_reused)
