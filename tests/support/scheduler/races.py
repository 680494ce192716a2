"""Simulated farms in which several compilers race."""

import json

from tests.support.scheduler.facts import compiler, inspection, summary
from tests.support.scheduler.world import World, request
from tinymlaas.contract.device import Core
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.cmsis_nn import plugin as cmsis_nn
from tinymlaas.workers.compilers.native import plugin as native
from tinymlaas.workers.compilers.tvm import plugin as tvm

REAL = {"cmsis-nn": cmsis_nn, "native": native, "tvm": tvm}


def described(name: str, **changes):
    """The real compilers' cores, kernels and options, with the simulated model's operators."""
    real = REAL[name].describe()
    facts = {"kernels": real.kernels, "options": real.options, "variants": ({},)}
    return compiler(name).model_copy(update={"cores": real.cores, **facts, **changes})


def farm(changes: dict[str, dict] | None = None, pools=("native", "tvm"), **more) -> World:
    def of(name: str):
        return described(name, **(changes or {}).get(name, {}))

    return World(pools=dict.fromkeys(pools, 1), described=of, **more)


def raced(world: World, job: str = "j", **order) -> list[str]:
    world.submit(request("t", job, **order))
    world.beats(2000)
    world.run()
    return [f"{c.compiler}/{c.kernels}" for c in world.records["t", job].data.result.candidates]


def notes(world: World, job: str = "j") -> list[str]:
    return json.loads(world.records["t", job].notes or "[]")


CORES = (Core.CORTEX_M55, Core.HOST)
PLAIN = compiler(cores=CORES)


def race(board: str, *described, asked: str = "auto") -> list:
    model = Payload.of(b"model", "t")
    order = CompileOrder(tenant="t", model=model, board=board, compiler=asked)
    return make_build_work_items(order, inspection(summary()), described, catalog.get(board), str)
