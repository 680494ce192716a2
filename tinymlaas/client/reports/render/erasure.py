"""Describes what `tinymlaas store erase` deletes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from tinymlaas.contract.results.erasure_report import ErasedPart, ErasureReport
from tinymlaas.storage.erasure import ErasurePlan

_SHARED = "shared"
_TITLES = {
    "jobs": "job records",
    "blobs": "uploaded files",
    "modules": "files of modules",
    "fleets": "devices, their keys, rollouts and pins",
    "webhooks": "webhooks, their secrets and deliveries",
    _SHARED: "workers' copies and results",
}


def make_erasure_report(store: str, plan: ErasurePlan, *, erased: bool) -> ErasureReport:
    """Count the objects of an erasure by their kinds."""

    def part(sizes: list[int]) -> ErasedPart:
        return ErasedPart(objects=len(sizes), bytes=sum(sizes))

    # The objects' sizes by kind. `plan.own` has the tenant's own objects, and
    # `plan.shared` those that are to be deleted from the part of the store that all tenants use.
    kinds: dict[str, list[int]] = defaultdict(list)
    for path, size in plan.own.items():
        # The kind is a key's first part, or the third in tenants/TENANT/KIND/….
        top, _, below, *_ = path.split("/")
        kinds[below if top == "tenants" else top].append(size)
    for info in plan.shared:
        kinds[_SHARED].append(info.size)
    return ErasureReport(
        store=store,
        tenant=plan.tenant,
        erased=erased,
        parts={kind: part(sizes) for kind, sizes in kinds.items()},
        kept=part([info.size for info in plan.kept]),
        keys=tuple(sorted([*plan.own, *(info.key.path for info in plan.shared)])),
    )


def outcome_lines(report: ErasureReport) -> Iterator[str]:
    """Yield the lines that say what was deleted, and what the server still has of it."""
    if report.keys:
        yield f"erased      {len(report.keys):,} objects"
    if report.compacted:
        yield "compacted   SeaweedFS has removed the bytes of all deleted objects from its files"
    for remnant in report.remains:
        yield f"remains     {remnant}"


def plan_lines(report: ErasureReport) -> Iterator[str]:
    """Yield the lines that say what is to be deleted, and what stays."""
    yield f"store       {report.store}"
    if not report.keys:
        yield f"it has nothing of the tenant {report.tenant}"
    for kind, part in report.parts.items():
        yield f"to erase    {_TITLES.get(kind, kind)}: {part.objects:,}, {part.bytes:,} B"
    if (kept_part := report.kept).objects:
        yield (
            f"to keep     what other tenants use too: {kept_part.objects:,}, {kept_part.bytes:,} B"
        )
