"""Defines the layout of the object store: the key of every kind of object.

    blobs/sha256/ab/<sha256>                        any bytes: models, firmware, logs
    models/<model sha256>/summary/<inspector>.json  the result of inspecting the model
    actions/<pool>/<action digest>/outcome.json     the outcome of one compile action
    quantisations/<request digest>/outcome.json     the outcome of one quantisation
    references/<pool>/<model sha256>/<facts>.npz    the reference's outputs for the golden inputs
    references/<pool>/<model sha256>/<call>.step    the result of a step that boards share
    accuracies/<pool>/<request digest>/outcome.json results on the user's samples, or measured times
    races/<core digest>/<00 to ff>.json             results of a model's candidates on a core
    modules/<archive sha256>/module.zip             the module archive itself
    modules/<archive sha256>/provenance/<key fingerprint>.intoto.jsonl
    modules/<archive sha256>/images/<sha256>.tmi    its image for devices, without a signature
    pools/<pool>/description.json                   what a worker pool can do
    gc/deleting.txt                                 the tenants' modules that `store gc` is deleting
    tenants/<tenant>/blobs/<sha256>                 what a tenant has uploaded
    tenants/<tenant>/modules/<archive sha256>/…     its jobs' modules: archive, provenance as above
    tenants/<tenant>/logs/<sha256>                  the logs that records of its jobs name
    tenants/<tenant>/history/<index>/<segment>.jsonl  its ended jobs in order of time
    tenants/<tenant>/usage/<version>.json           what it has used
    jobs/<tenant>/<job id>/result.json              the record of how a job ended
    fleets/<tenant>/inbox/enrolment/<n>.json        keys and labels of its devices
    fleets/<tenant>/identities/<n>.json             which device has which PSK identity
    fleets/<tenant>/inbox/rollouts/<rollout>.<n>.json  a rollout's order (0), then its commands
    fleets/<tenant>/images/<sha256>.tmi             the signed images of its rollouts
    fleets/<tenant>/keys/<n>.tmk                    the signed lists of keys for its devices
    fleets/<tenant>/reports/<device>.<key>.<n>.<n>.tmr  a relayed report, for the device server
    fleets/<tenant>/devices/<n>.json                its devices, by the device server
    fleets/<tenant>/status/<rollout>/<n>.json       a rollout's status, by the device server
    fleets/<tenant>/announced/<rollout>.<state>     empty: this end of a rollout was published
    webhooks/<tenant>/<id>/webhook.json             a webhook and its secret; also failure.json
    webhooks/<tenant>/<id>/secret.<n>.json          its secrets after the nth rotation
    webhooks/<tenant>.deliveries/<id>/<time>.json   an attempt to call it
    fleets/<tenant>/pages/<document>/<n>.<id>.jsonl  rows of documents, where they are many
    fleets/<tenant>/deleted/<rollout>.json          the last rollout that was deleted
    fleets/<tenant>/pins/<sha256>[.<job id>].json   keeps a module, or those of a model

Outside the layout, ``.probe`` in the root and in a folder is where processes test their access.

A worker writes results that are not content-addressed under its own pool's name. It signs them,
and no other pool may write them. Without a farm, all candidates share one pool.

A tenant can read only the three prefixes that contain its name. Everything else is shared and
hidden from tenants: a tenant gets the results of its own jobs, not any object whose key it knows.

A `Key` can only be made for a path of this layout, so no adapter ever sees a path that leaves its
root. A content-addressed key has the content's digest as `Key.sha256`; every read checks it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import NamedTuple

from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.patterns import JOB_ID, POOL, PREPARE_POOL, TENANT

FLEETS = "fleets/"
JOBS = "jobs/"
WEBHOOKS = "webhooks/"
POOLS = "pools/"
TENANTS = "tenants/"
DELIVERIES = ".deliveries/"
_TENANT_FOLDERS = (WEBHOOKS, FLEETS, JOBS, TENANTS)  # each is followed by a tenant's name
_DIGEST = "[0-9a-f]{64}"
_NUMBER = "[0-9]{10}"
# Times and versions are counted down from these, so that the latest key is listed first.
_LAST_MICROSECOND = 10**18 - 1
_LAST_VERSION = 10**12 - 1
# The groups are the counted-down time, the span and the number of lines; see `HistorySegment`.
_SEGMENT = (
    rf"tenants/{TENANT}/history/[a-z0-9-]{{1,40}}/(\d{{18}})-(\d+)-(\d+)-[0-9a-f]{{12}}\.jsonl"
)
_LEDGER = rf"tenants/{TENANT}/usage/(\d{{12}})\.json"
_PAGE = rf"{_NUMBER}\.[0-9a-f]{{12}}"
_PIN = re.compile(rf"{FLEETS}({TENANT})/pins/({_DIGEST})(?:\.({JOB_ID}))?\.json")
_MODULE_FILE = re.compile(
    rf"(?:tenants/({TENANT})/)?modules/({_DIGEST})/(?:provenance/({_DIGEST}))?"
)
# Compiled on first use, since most programs meet only the first few.
_LAYOUT = (
    r"blobs/sha256/(?P<shard>[0-9a-f]{2})/(?P<sha256>(?P=shard)[0-9a-f]{62})",
    rf"models/{_DIGEST}/summary/[a-z0-9][a-z0-9.-]{{0,47}}\.json",
    rf"actions/{POOL}/{_DIGEST}/outcome\.json",
    rf"quantisations/{_DIGEST}/outcome\.json",
    rf"references/{POOL}/{_DIGEST}/{_DIGEST}\.(npz|step)",
    rf"accuracies/{POOL}/{_DIGEST}/outcome\.json",
    rf"races/{_DIGEST}/[0-9a-f]{{2}}\.json",
    rf"modules/(?P<sha256>{_DIGEST})/module\.zip",
    rf"modules/{_DIGEST}/provenance/{_DIGEST}\.intoto\.jsonl",
    rf"tenants/{TENANT}/(blobs|logs)/(?P<sha256>{_DIGEST})",
    rf"tenants/{TENANT}/modules/(?P<sha256>{_DIGEST})/module\.zip",
    rf"tenants/{TENANT}/modules/{_DIGEST}/provenance/{_DIGEST}\.intoto\.jsonl",
    rf"jobs/{TENANT}/{JOB_ID}/result\.json",
    rf"pools/{POOL}/description\.json",
    _SEGMENT,
    _LEDGER,
    r"gc/deleting\.txt",
    _PIN.pattern,
    rf"(tenants/{TENANT}/)?modules/{_DIGEST}/images/(?P<sha256>{_DIGEST})\.tmi",
    rf"{FLEETS}{TENANT}/(inbox/enrolment|identities|devices|deleted)/{_NUMBER}\.json",
    rf"{FLEETS}{TENANT}/status/{_NUMBER}/{_NUMBER}\.json",
    rf"{FLEETS}{TENANT}/pages/(enrolment|identities|devices|status/{_NUMBER})/{_PAGE}\.jsonl",
    rf"{FLEETS}{TENANT}/inbox/rollouts/{_NUMBER}\.{_NUMBER}\.json",
    rf"{FLEETS}{TENANT}/keys/{_NUMBER}\.tmk",
    rf"{FLEETS}{TENANT}/reports/{_DIGEST}\.[0-9a-f]{{16}}\.{_NUMBER}\.{_NUMBER}\.tmr",
    rf"{FLEETS}{TENANT}/announced/{_NUMBER}\.[a-z]{{1,16}}",
    rf"{WEBHOOKS}{TENANT}/[0-9a-f]{{16}}/(webhook|failure|secret\.{_NUMBER})\.json",
    rf"{WEBHOOKS}{TENANT}\.deliveries/[0-9a-f]{{16}}/\d{{18}}\.[0-9a-f]{{8}}\.json",
    rf"{FLEETS}{TENANT}/images/(?P<sha256>{_DIGEST})\.tmi",
)
_PREFIX = re.compile(r"([a-z0-9][a-z0-9.-]*/)*([a-z0-9][a-z0-9.-]*)?")


LOCAL_POOL = "local"  # the only pool when there is no farm


@cache
def _compile(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern)


@lru_cache(maxsize=1024)  # a job names the same files several times
def _match_layout_or_none(path: str) -> re.Match[str] | None:
    return next(filter(None, (_compile(pattern).fullmatch(path) for pattern in _LAYOUT)), None)


def _match_layout(path: str) -> re.Match[str]:
    if path_match := _match_layout_or_none(path):
        return path_match
    raise StoreError(f"{path[:200]!a} is not a key of the object store's layout. Check the name")


@dataclass(frozen=True, order=True)
class Key:
    """The path of one object. Raises StoreError for a path outside the layout."""

    path: str

    def __post_init__(self) -> None:
        _match_layout(self.path)

    @property
    def sha256(self) -> str | None:
        """The digest the content must have, or None where the key is not content-addressed."""
        return _match_layout(self.path).groupdict().get("sha256")


def is_key(path: str) -> bool:
    """Return whether `path` is a valid key in the object store's layout."""
    return _match_layout_or_none(path) is not None


def checked_digest(digest: str) -> str:
    """Return `digest` if it is a lower-case hexadecimal SHA-256.

    Raises:
        StoreError: it is anything else.
    """
    if not re.fullmatch(_DIGEST, digest):
        raise StoreError(
            f"{digest[:80]!a} is not a SHA-256 digest (64 lower-case hex digits). Give the whole "
            "digest"
        )
    return digest


def checked_prefix(prefix: str) -> str:
    """Return `prefix` if some key could begin with it: plain segments, no ``..``, no leading /.

    Raises:
        StoreError: no key can begin with it.
    """
    if not _PREFIX.fullmatch(prefix) or ".." in prefix:
        raise StoreError(f"{prefix[:200]!a} is not a prefix of object store keys. Check the name")
    return prefix


def blob(digest: str) -> Key:
    """Key of the bytes whose SHA-256 is `digest`."""
    return Key(f"blobs/sha256/{checked_digest(digest)[:2]}/{digest}")


def blob_of(data: bytes) -> Key:
    """Key of `data` as a blob."""
    return blob(sha256(data))


def model_summary(model_digest: str, inspector: str) -> Key:
    """Key of a model's summary as `inspector` (a name with its version) found it."""
    return Key(f"models/{checked_digest(model_digest)}/summary/{inspector}.json")


def model_reference(pool: str, model_digest: str, facts_digest: str) -> Key:
    """Key of a static model's golden vectors, using the digest of all else they depend on.

    A worker of `pool` verifies modules against them before signing, so no other pool may write
    here.
    """
    facts = checked_digest(facts_digest)
    return Key(f"references/{pool}/{checked_digest(model_digest)}/{facts}.npz")


def step_result(pool: str, model_digest: str, call_digest: str) -> Key:
    """Key of the result of one step in a model's builds, which only `pool` may read and write."""
    call = checked_digest(call_digest)
    return Key(f"references/{pool}/{checked_digest(model_digest)}/{call}.step")


def is_step_result(key: Key) -> bool:
    """Return whether `step_result` has made `key`. Such an object only saves work."""
    return key.path.endswith(".step")


def action_outcome(pool: str, action_digest: str) -> Key:
    """Key of the outcome of one compile action, which only the compiler's `pool` may write."""
    return Key(f"actions/{pool}/{checked_digest(action_digest)}/outcome.json")


def quantisation_outcome(request_digest: str) -> Key:
    """Key of the outcome of one quantisation."""
    return Key(f"quantisations/{checked_digest(request_digest)}/outcome.json")


def references_prefix(pool: str, model_digest: str) -> str:
    """Return the key prefix of a model's reference outputs and shared steps in `pool`."""
    return f"references/{pool}/{checked_digest(model_digest)}/"


def pool_of_result(key: Key) -> str | None:
    """Return the pool whose workers store a result under `key`; None for any other object."""
    folder, name, _ = key.path.split("/", 2)
    if folder in ("models", "quantisations"):
        return PREPARE_POOL
    return name if folder in ("actions", "references", "accuracies") else None


def timings_key(pool: str, modules: Iterable[str]) -> Key:
    """Return the key of the timings of `modules` measured together, under ``accuracies/``."""
    return accuracy(pool, digest_of({"times": sorted(modules)}))


def accuracy(pool: str, request_digest: str) -> Key:
    """Key of one module's accuracy on one file of labelled samples, as `pool` measured it."""
    return Key(f"accuracies/{pool}/{checked_digest(request_digest)}/outcome.json")


def races_prefix(core_digest: str) -> str:
    """Return the key prefix of the stored candidate comparisons for one kind of CPU core."""
    return f"races/{checked_digest(core_digest)}/"


def race_record_key(core_digest: str, model_digest: str) -> Key:
    """Key of the results of a model's candidates on one kind of core; all models share 256 keys."""
    return Key(f"{races_prefix(core_digest)}{checked_digest(model_digest)[:2]}.json")


def module_archive(archive_digest: str) -> Key:
    """Key of the module archive whose SHA-256 is `archive_digest`."""
    return Key(f"modules/{checked_digest(archive_digest)}/module.zip")


def module_envelope(archive_digest: str, key_fingerprint: str) -> Key:
    """Key of the archive's provenance as signed by the key with `key_fingerprint`.

    Each signer has its own envelope, so a new key never finds an old key's envelope in the cache.
    """
    return Key(f"{envelopes_prefix(archive_digest)}{checked_digest(key_fingerprint)}.intoto.jsonl")


def envelopes_prefix(archive_digest: str) -> str:
    """Return the key prefix of a module archive's signed provenance files."""
    return f"modules/{checked_digest(archive_digest)}/provenance/"


def module_image(archive_digest: str, image_digest: str) -> Key:
    """Key of the archive's image for devices."""
    return Key(f"{images_prefix(archive_digest)}{checked_digest(image_digest)}.tmi")


def images_prefix(archive_digest: str) -> str:
    """Return the key prefix of a module archive's loadable images for devices."""
    return f"modules/{checked_digest(archive_digest)}/images/"


def tenant_copy(tenant: str, key: Key) -> Key:
    """Return where `tenant` finds its copy of an archive, envelope or image.

    Raises:
        StoreError: `key` is none of these.
    """
    if not key.path.startswith("modules/"):
        raise StoreError(
            f"{key.path} is not part of a module, so tenants cannot get it. Ask only for a "
            "module's files"
        )
    return Key(f"tenants/{tenant}/{key.path}")


class ModuleCopy(NamedTuple):
    """A tenant's copy of the module with this digest, or without a tenant the shared one."""

    tenant: str | None
    digest: str

    def key_for(self, shared: Key) -> Key:
        """Return where this copy has the file whose shared key is `shared`."""
        return shared if self.tenant is None else tenant_copy(self.tenant, shared)


def module_of(key: Key) -> ModuleCopy | None:
    """Return the module that an archive, envelope or image belongs to; None for any other key."""
    path_match = _MODULE_FILE.match(key.path)
    return path_match and ModuleCopy(path_match[1], path_match[2])


def signer_of(key: Key) -> str | None:
    """Return the fingerprint in the key of an envelope; None for any other key."""
    path_match = _MODULE_FILE.match(key.path)
    return path_match and path_match[3]


class PinName(NamedTuple):
    """What the key of a pin says: whose it is, and what it keeps."""

    tenant: str
    digest: str
    job_id: str | None


def pins(tenant: str) -> str:
    """Return the prefix of a tenant's pins."""
    return f"{FLEETS}{tenant}/pins/"


def pin(tenant: str, digest: str, job_id: str | None = None) -> Key:
    """Key of a tenant's pin of a module or a model; with a `job_id` it keeps that record too."""
    return Key(f"{pins(tenant)}{checked_digest(digest)}{f'.{job_id}' if job_id else ''}.json")


def parse_pin_key(key: Key) -> PinName | None:
    """Parse the key of a pin; None for any other key."""
    path_match = _PIN.fullmatch(key.path)
    return path_match and PinName(path_match[1], path_match[2], path_match[3])


def tenant_blob(tenant: str, digest: str) -> Key:
    """Key of a file that `tenant` has uploaded; other tenants' jobs never read it."""
    return Key(f"tenants/{tenant}/blobs/{checked_digest(digest)}")


def tenant_log(tenant: str, digest: str) -> Key:
    """Key of a log that one of the tenant's job records refers to."""
    return Key(f"tenants/{tenant}/logs/{checked_digest(digest)}")


def tenant_prefixes(tenant: str) -> tuple[str, ...]:
    """Return the prefixes of all keys that have a tenant's name."""
    folders = (f"{folder}{tenant}/" for folder in _TENANT_FOLDERS)
    return f"{WEBHOOKS}{tenant}{DELIVERIES}", *folders


def tenant_of(key: Key) -> str | None:
    """Return the tenant whose name a key has; None for an object that is shared."""
    return re.split("[/.]", key.path)[1] if key.path.startswith(_TENANT_FOLDERS) else None


def deletion_note() -> Key:
    """Key of the list of tenants' module files that a garbage collection is deleting."""
    return Key("gc/deleting.txt")


def job_result(tenant: str, job_id: str) -> Key:
    """Key of the record of how a tenant's job ended."""
    return Key(f"jobs/{tenant}/{job_id}/result.json")


def parse_job_key(record: Key) -> tuple[str, str]:
    """Return tenant and job id of a key that `job_result` has made."""
    _, tenant, job_id, _ = record.path.split("/")
    return tenant, job_id


class HistorySegment(NamedTuple):
    """Describes a file of job history: `lines` jobs that ended within `span` before `latest`.

    Both times are in microseconds.
    """

    latest: int
    span: int
    lines: int


def history_prefix(tenant: str, index: str) -> str:
    """Return the prefix of the segments of one index of a tenant's history."""
    return f"tenants/{tenant}/history/{index}/"


def history_start(prefix: str, latest: int) -> str:
    """Return the path from which to list the history segments that end at or before `latest`."""
    return f"{prefix}{_LAST_MICROSECOND - latest:018}"


def history_segment(tenant: str, index: str, segment: HistorySegment, digest: str) -> Key:
    """Key of one file of a tenant's job history, whose content has this digest."""
    time = history_start(history_prefix(tenant, index), segment.latest)
    return Key(f"{time}-{segment.span}-{segment.lines}-{digest[:12]}.jsonl")


def parse_segment_key(key: Key) -> HistorySegment | None:
    """Parse time, span and job count from a history segment's key; None for any other key."""
    path_match = re.fullmatch(_SEGMENT, key.path)
    return path_match and HistorySegment(
        _LAST_MICROSECOND - int(path_match[1]), int(path_match[2]), int(path_match[3])
    )


def ledgers_prefix(tenant: str) -> str:
    """Return the prefix of the versions of a tenant's usage."""
    return f"tenants/{tenant}/usage/"


def usage_ledger_key(tenant: str, number: int) -> Key:
    """Key of one version of a tenant's usage."""
    return Key(f"{ledgers_prefix(tenant)}{_LAST_VERSION - number:012}.json")


def ledger_number(key: Key) -> int:
    """Return the version number in the key of a usage record, or 0 for any other key."""
    path_match = re.fullmatch(_LEDGER, key.path)
    return _LAST_VERSION - int(path_match[1]) if path_match else 0


def pool_description(pool: str) -> Key:
    """Key of a worker pool's description."""
    return Key(f"pools/{pool}/description.json")
