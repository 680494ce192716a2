"""``--updatable`` races only our own kernels, and refuses what cannot take new weights."""

from __future__ import annotations

import pytest

from tests.support.scheduler.facts import compiler, inspection, summary
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.scheduler.work_items import WorkItem, candidate_of
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.plugin import describe


def list_builds(board: str = "nucleo-l4r5zi", native=None, **given: object) -> list:
    order, _ = make_farm_order("a", b"m", Options(board=board, **given))
    found = inspection(summary()).model_copy(update={"packable": True})
    pools = [native or describe(), compiler("other")]
    return make_build_work_items(order, found, pools, catalog.get(board), lambda _: "service")


@pytest.mark.parametrize("asked", [{"updatable": True}, {"options": {"weights-block": "on"}}])
def test_only_own_kernels_with_unpacked_weights_race(asked: dict[str, object]) -> None:
    builds = list_builds(objective="flash", **asked)
    assert len(builds) > 1
    assert all(isinstance(each, WorkItem) for each in builds)
    tasks = [candidate_of(each).task for each in builds]
    kinds = {(t.kernels, t.options["weights-block"], t.options["packing"]) for t in tasks}
    assert kinds == {("portable", "on", "none")}


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"compiler": "other"}, "--compiler other"),
        ({"board": "wasm"}, "board wasm"),
        ({"options": {"packing": "huffman"}}, "packing=huffman"),
        ({"options": {"weights-block": "none"}}, "weights-block=none"),
        ({"max_loss": "1%", "calibration": b"c"}, "--max-loss"),
        ({"native": describe().model_copy(update={"options": {}})}, "upgrade"),
    ],
)
def test_what_cannot_be_updated_is_refused(given: dict[str, object], words: str) -> None:
    with pytest.raises(UsageError, match=words):
        list_builds(updatable=True, **given)
