"""`recheck` finds the TFLite signature of a module that no provenance names it for."""

from __future__ import annotations

from pathlib import Path

from tests.support.models.tflite.unusual_files import signed
from tinymlaas.client.audit import affected, recheck
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.registry import CompilerRegistry


def test_a_loser_is_compared_with_the_signature_that_it_was_built_from(cache: Path) -> None:
    data, store = signed(train="ADD", infer="MUL"), MemoryStore()
    source = ModelSource(sha256(data), "net.tflite", lambda: data)

    def inspect(signature: str | None) -> Inspection:
        return inspect_cached(source, {}, "test", store, Silent(), signature=signature)

    def check() -> tuple[str, ...]:
        modules = affected.search(store, "", "", "", "").modules
        (found,) = recheck.recheck(store, modules, cache, Silent())
        return found.finding, *found.reasons

    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    candidate, chosen = Candidate(compiler.describe(), "portable", {}), inspect("infer")
    target = catalog.get("host").capability_class()
    job = make_job(candidate, chosen, name="net", target=target, shapes={}, service="test")
    registry = CompilerRegistry({"native": compiler}, {})
    build(job, BuildTools(registry, store, LocalSigner.generate(), cache, Silent()))
    first = inspect(None)
    assert check()[0] == "right"

    alike = first.model_copy(update={"summary": chosen.summary})
    store.put_if_absent(keys.model_summary(source.digest, "v2"), alike.model_dump_json().encode())
    finding, reason = check()
    assert (finding, "several TFLite signatures" in reason) == ("unchecked", True)
