"""Boards share code, library and simulation, and get the modules that they would alone."""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from tests.support.compiler.wide_networks import wide_layers
from tests.support.pairwise import choose_count
from tests.support.workers.build.networks import five_layers
from tests.support.workers.build.planted import forest
from tinymlaas import sandbox
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.summary import inspect
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain.cross_compilers import Toolchain
from tinymlaas.module.verify.run_job import JobResult
from tinymlaas.module.verify.simulators import qemu
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.workers.build import shared_steps
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.registry import CompilerRegistry

DIGITS = Path(__file__).parents[4] / "examples" / "digits" / "digits_int8.tflite"
FIRST, SECOND = (catalog.get(b).capability_class() for b in ("nucleo-l4r5zi", "nucleo-f401re"))
GENERATE, LIBRARY, LINK, RUN = "compile_built_in", "make_library", "link_for_board", "link_and_run"
SIGNER = LocalSigner.generate()
ALL_STEPS = {GENERATE, LIBRARY, LINK, RUN}


@dataclass
class Builder:
    """Builds one model for any target, in one store."""

    model: bytes
    cache: Path
    compiler: str = "native"
    pool: str = "native"
    store: MemoryStore = field(default_factory=MemoryStore)

    def __post_init__(self) -> None:
        found = inspect(self.model, "model")
        for blob in (self.model, found.model):
            self.store.put(keys.blob_of(blob), blob)
        self._inspection = Inspection(
            source_digest=sha256(self.model),
            static_digest=sha256(found.model),
            summary=found.summary,
        )

    def build(self, target: CapabilityClass, name: str = "net", **options: str) -> Outcome:
        compiler = BuiltInCompiler(f"tinymlaas.workers.compilers.{self.compiler}.plugin")
        described = compiler.describe()
        candidate = Candidate(described, described.kernels[0], options)
        job = make_job(candidate, self._inspection, name=name, target=target, shapes={}, service="")
        registry = CompilerRegistry({self.compiler: compiler}, {})
        store = AuthenticatedStore(self.store, SIGNER)
        return build(job, BuildTools(registry, store, SIGNER, self.cache, Silent(), pool=self.pool))

    def with_objects(self, wanted: Callable[[keys.Key], bool]) -> Builder:
        """Return a builder with a store of its own, which has those objects of ours."""
        store = MemoryStore()
        for info in self.store.list():
            if wanted(info.key):
                store.put_if_absent(info.key, self.store.get(info.key))
        return replace(self, store=store)

    def step_keys(self) -> list[keys.Key]:
        return [info.key for info in self.store.list() if keys.is_step_result(info.key)]


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the jobs that reach the sandbox, by their function."""
    seen, real = Counter[str](), sandbox.call

    def call(function, *args, **job):
        seen[getattr(function, "__name__", function)] += 1
        return real(function, *args, **job)

    monkeypatch.setattr(sandbox, "call", call)
    return seen


@pytest.fixture(scope="module")
def after_first_board(cache: Path) -> Builder:
    builder = Builder(five_layers(), cache)
    assert builder.build(FIRST).report.status is CandidateStatus.VERIFIED
    return builder


@pytest.fixture
def filled(after_first_board: Builder) -> Builder:
    return after_first_board.with_objects(lambda _: True)


@contextlib.contextmanager
def nothing_shared() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shared_steps, "share_steps", lambda *_: contextlib.nullcontext())
        yield


def build_alone(builder: Builder, target: CapabilityClass, **options: str) -> Outcome:
    """Return the outcome from an empty store, with every step run. It has the module's digest."""
    with nothing_shared():
        return builder.with_objects(lambda _: False).build(target, **options)


def with_sizes(target: CapabilityClass, **sizes: int) -> CapabilityClass:
    """Return `target` with one region of each kind, which has the size that is given for it."""
    first = {region.kind: region for region in reversed(target.memory)}
    memory = (
        first[kind].model_copy(update={"length": sizes.get(kind.value, first[kind].length)})
        for kind in MemoryKind
    )
    return target.model_copy(update={"memory": tuple(memory)})


def test_a_further_board_is_only_linked_and_gets_the_module_that_it_would_alone(
    filled: Builder, calls: Counter[str]
) -> None:
    shared = filled.build(SECOND)
    assert calls == {LINK: 1}
    assert shared.report.status is CandidateStatus.VERIFIED
    assert shared == build_alone(filled, SECOND)
    assert [calls[each] for each in (GENERATE, "estimate_built_in", LIBRARY, RUN)] == [1, 0, 1, 1]


def test_a_board_that_is_too_small_is_refused_as_it_would_be_alone(filled: Builder) -> None:
    small = with_sizes(FIRST, ram=256)
    outcome = filled.build(small)
    assert outcome.report.status is CandidateStatus.REJECTED
    assert outcome == build_alone(filled, small)


@pytest.mark.parametrize("rams", [(1 << 18, 1 << 14), (1 << 14, 1 << 18)])
def test_code_that_depends_on_the_ram_is_generated_for_each_board(rams: tuple[int, int]) -> None:
    found, store = inspect(wide_layers(), "model"), MemoryStore()
    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    arenas = {}
    for ram in rams:
        target, summary = with_sizes(FIRST, ram=ram), found.summary
        task = CompileTask(
            name="net",
            model="m",
            format=summary.format,
            summary=summary,
            target=target,
            kernels="portable",
        )
        with shared_steps.share_steps(store, "native", sha256(found.model), target):
            arenas[ram] = compiler.compile(task, found.model).compiled.arena.size
    assert arenas[1 << 14] < 1 << 14 < arenas[1 << 18]


def test_damaged_and_misplaced_results_are_replaced(filled: Builder, calls: Counter[str]) -> None:
    good = {key: filled.store.get(key) for key in filled.step_keys()}
    one, two, three = good
    flipped = bytes([good[one][0] ^ 1]) + good[one][1:]
    for key, data in {one: flipped, two: b"", three: good[two]}.items():
        filled.store.delete(key)
        filled.store.put_if_absent(key, data)
    assert filled.build(SECOND).report.status is CandidateStatus.VERIFIED
    assert calls.keys() == ALL_STEPS
    assert {key: filled.store.get(key) for key in filled.step_keys()} == good


def test_a_run_that_was_cut_short_is_not_kept(
    filled: Builder, monkeypatch: pytest.MonkeyPatch
) -> None:
    builder, real = filled.with_objects(lambda key: not keys.is_step_result(key)), sandbox.call

    def lose_the_end(*args, **job):
        ran = real(*args, **job)
        if not isinstance(ran, JobResult):
            return ran
        return replace(ran, parts=tuple(replace(p, stream=p.stream[:99]) for p in ran.parts))

    monkeypatch.setattr(sandbox, "call", lose_the_end)
    assert builder.build(SECOND).report.status is CandidateStatus.FAILED
    assert builder.step_keys() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "repeated"),
    [
        (qemu, "version", {RUN}),
        (Toolchain, "version", {LIBRARY, RUN}),
        (shared_steps, "service_digest", ALL_STEPS),
        (shared_steps, "build_package_versions", ALL_STEPS),
        (sandbox, "sandbox_kind", ALL_STEPS),
    ],
)
def test_steps_are_repeated_when_their_software_changes(
    filled: Builder, calls: Counter[str], monkeypatch, owner: object, name: str, repeated: set[str]
) -> None:
    monkeypatch.setattr(owner, name, lambda *_: "none" if owner is sandbox else "version 7.9")
    assert filled.build(SECOND).report.status is CandidateStatus.VERIFIED
    assert calls.keys() & ALL_STEPS == {LINK, *repeated}


@pytest.mark.slow
def test_a_pool_uses_no_results_of_another(filled: Builder, calls: Counter[str]) -> None:
    replace(filled, pool="other").build(SECOND)
    assert calls.keys() >= ALL_STEPS


@pytest.mark.slow
def test_boards_share_the_steps_of_tvm_too(cache: Path, calls: Counter[str]) -> None:
    builder = Builder(five_layers(), cache, "tvm")
    builder.build(FIRST)
    calls.clear()
    shared = builder.build(SECOND)
    assert (shared.report.status, calls) == (CandidateStatus.VERIFIED, {LINK: 1})
    assert shared == build_alone(builder, SECOND)


MODELS = {"digits": DIGITS.read_bytes, "wide layers": wide_layers, "forest": forest}


def draw_targets(rng: random.Random) -> list[CapabilityClass]:
    """Return three memory maps each of two kinds of core; in the long form, those of all boards."""
    maps_by_core: dict[CapabilityClass, list[CapabilityClass]] = {}
    for target in dict.fromkeys(board.capability_class() for board in catalog.all_boards()):
        if family_of(target.core) in (CoreFamily.CORTEX_M, CoreFamily.RV32):
            maps_by_core.setdefault(target.without_memory(), []).append(target)
    groups = [rng.sample(maps, len(maps)) for maps in maps_by_core.values()]
    rng.shuffle(groups)
    groups.sort(key=lambda maps: len(maps) < 3)  # a core with few boards has little to share
    chosen_groups = groups[: choose_count(2, long=len(groups))]
    return [target for maps in chosen_groups for target in maps[: choose_count(3, long=len(maps))]]


@pytest.mark.slow
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.no_fork
def test_every_board_gets_the_same_module_from_a_filled_store_as_from_an_empty_one(
    model: str, cache: Path, calls: Counter[str]
) -> None:
    targets = draw_targets(random.Random(model))
    builder = Builder(MODELS[model](), cache)
    shared = [builder.build(target) for target in targets]
    print(f"{len(targets)} memory maps: {dict(calls)}")
    assert max(calls[GENERATE], calls[LIBRARY], calls[RUN]) < len(targets)
    assert sum(each.report.status is CandidateStatus.VERIFIED for each in shared) > len(targets) / 2
    # The reference's outputs are all that it keeps; they were shared before any step was.
    empty = builder.with_objects(lambda key: key.path.endswith(".npz"))
    with nothing_shared():
        for target, outcome in zip(targets, shared, strict=True):
            assert outcome == empty.build(target), target
