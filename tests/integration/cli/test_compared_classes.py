"""A comparison of old and new weights covers all classes of its samples, or names the rest."""

from __future__ import annotations

from unittest.mock import Mock

import numpy as np
import pytest

from tests.support.cli.limited_modules import X, Y, compile_with_limits
from tests.support.cli.runner import Cli
from tinymlaas.client.fleet.fleet_preflight import check_before_start
from tinymlaas.client.fleet.rollout_images import with_limits
from tinymlaas.client.fleet.weights.new_weights import check_ready_weights
from tinymlaas.client.inference.former_module import CandidateImage
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.requests.options import SAMPLE_LIMITS, Options
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.archive_run import get_io_tensors


@pytest.mark.slow
def test_misspelt_classes_stop_a_comparison_unless_they_are_left_out(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = compile_with_limits(cli, "--labels", "a,b,c,d")
    data = cli.home / "misspelt.npz"
    np.savez(data, x=X, y=np.array(["a", "b", "cc", "dd"])[Y])
    left_out = "60 samples (left out: 60 samples, the classes 'cc', 'dd')"
    command = ("image", "swapped.onnx", "--for", path, "--data", data)
    refused = cli(*command)
    assert (refused.status, "has no class 'cc'" in refused.err) == (2, True), refused.err
    assert left_out in cli(*command, "--leave-out-classes").err

    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    code = read_archive(path.read_bytes())
    weights = image.decode((cli.home / "swapped.tmi").read_bytes())
    candidates = [CandidateImage(weights, get_io_tensors(code), code)]
    devices = [Mock(version=LINKED_VERSION, code_id=weights.code_id, runs_linked_weights=True)]
    fleet = Mock(remarks=[])

    def compare(reading: Options) -> None:
        check_before_start(fleet, candidates, devices, RolloutPlan(), reading, is_requested=True)

    with pytest.raises(UsageError, match="has no class 'cc'"):
        compare(Options(data=data))
    allowed = with_limits(Options(data=data), {"leave_out_classes": True}, path, SAMPLE_LIMITS)
    assert "on 60 labelled samples" in check_ready_weights(weights, code, allowed)[1][0]
    compare(allowed)
    assert left_out in fleet.remarks[0]
