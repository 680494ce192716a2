"""Takes a real farm through simulated days, with its users, its operator and an autoscaler.

The processes keep the real clock. What depends on the date gets the simulated one: the sweep, the
ages of objects, `store sign` and the verifier. A token expires by a date that is moved to the past.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from json import loads
from pathlib import Path
from typing import Any

from tests.support.farm import RunningFarm, farm, stop
from tests.support.storage.rollouts import roll_out
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import eventually, until
from tinymlaas import HttpClient, UsageError
from tinymlaas.client.audit.affected import search, write_modules
from tinymlaas.client.audit.new_signatures import sign_pinned
from tinymlaas.client.jobs.module_download import module_digest
from tinymlaas.contract.digest import sha256
from tinymlaas.module.signing import own_keyring
from tinymlaas.module.signing.provenance import envelope_name, pool_builder
from tinymlaas.module.signing.verify import verify_module
from tinymlaas.storage import erasure, keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectInfo
from tinymlaas.storage.retention import sweep
from tinymlaas.storage.s3 import S3Store
from tinymlaas.system import files

_MODELS = 30  # few enough for tenants to share some, and to ask for expired ones again
_MAX_TENANTS = 4
_JOBS_PER_DAY = 0.15  # of each tenant
_PINNED_SHARE = 0.25
_ROLLED_OUT_SHARE = 0.25


class DatedStore:
    """A store whose objects were written on the simulated day on which they were first seen."""

    def __init__(self, store: S3Store) -> None:
        self._store = store
        self._seen: dict[Key, tuple[datetime, datetime]] = {}
        self.today = datetime.now(UTC)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def list_dated(self, prefix: str = "") -> Iterator[tuple[ObjectInfo, datetime]]:
        return ((info, self._date(info.key, real)) for info, real in self._store.list_dated(prefix))

    def last_modified(self, key: Key) -> datetime | None:
        real = self._store.last_modified(key)
        return real and self._date(key, real)

    def _date(self, key: Key, real: datetime) -> datetime:
        real = real.replace(microsecond=0)
        if key not in self._seen or self._seen[key][0] != real:
            self._seen[key] = real, self.today
        return self._seen[key][1]


@dataclass
class Tenant:
    """A tenant, and the digests of its modules: `pinned` by job, `rolled_out` and `expiring`."""

    name: str
    token: str
    token_ends: int
    pinned: dict[str, str] = field(default_factory=dict)
    rolled_out: set[str] = field(default_factory=set)
    expiring: dict[str, int] = field(default_factory=dict)  # the days of other jobs


@contextlib.contextmanager
def simulated_farm(folder: Path, seed: int, month: int) -> Iterator[Simulation]:
    """Start a farm whose retention and overlap of keys are a `month` of days."""
    stub, access = install(folder / "stub"), folder / "access.toml"
    access.touch()
    variables = {
        "TINYMLAAS_API_ACCESS": str(access),
        "TINYMLAAS_KEYRING": str(folder / "farm" / "keys" / "keyring.json"),
    }
    with farm(folder / "farm", ["stub"], compilers=[stub.folder], **variables) as running:
        yield Simulation(running, access, seed, month)


class Simulation:
    """`events` counts what has happened."""

    def __init__(self, running: RunningFarm, access: Path, seed: int, month: int) -> None:
        self._farm, self._access, self._month = running, access, month
        self._random = random.Random(seed)
        self._keys = Path(running.environment["TINYMLAAS_KEYS"])
        self._store: Any = DatedStore(running.store)
        self._scheduler = running.schedulers[0]
        self._workers = {pool: workers[0] for pool, workers in running.workers.items()}
        self._tenants: list[Tenant] = []
        self._former_tokens: list[str] = []
        self._day = self._restarted = 0
        self._overlap_ends: int | None = None
        self.events = Counter[str]()

    def live(self, days: int) -> None:
        """Live through `days`, and check all that is to be kept every two months and at the end."""
        for self._day in range(1, days + 1):
            self._store.today += timedelta(days=1)
            self._operate()
            for tenant in self._tenants:
                if self._day >= tenant.token_ends:
                    self._renew_token(tenant)
                if self._random.random() < _JOBS_PER_DAY:
                    self._compile(tenant)
            self._night()
            if self._day % (2 * self._month) == 0 or self._day == days:
                self._audit()

    def _every(self, months: float) -> bool:
        return self._random.random() < 1 / (months * self._month)

    def _operate(self) -> None:
        if len(self._tenants) < 2 or (len(self._tenants) < _MAX_TENANTS and self._every(2)):
            self._add_tenant()
        # The scheduler's cache lasts a real minute, which must not span a simulated month.
        if self._day - self._restarted >= self._month - 1 or self._every(4):
            self._maintain()
        for worker in self._workers.values():
            if worker.running and self._every(6):
                stop([worker])
                self.events["pools at zero"] += 1

    def _maintain(self) -> None:
        """Restart the scheduler, and in turn rotate a key or erase a tenant meanwhile."""
        self.events["restarts"] += 1
        if self._random.random() < 0.5:
            self._scheduler.kill()
        stop([self._scheduler])
        if self.events["restarts"] % 4 == 2 and self._overlap_ends is None:
            self._rotate_key()
        elif self.events["restarts"] % 4 == 3:  # the first tenant stays, so its pins grow old
            self._erase_tenant(self._random.choice(self._tenants[1:]))
        self._scheduler.start()
        self._scheduler.await_page("/readyz", "active")
        self._restarted = self._day
        assert not any(map(self._is_accepted, self._former_tokens))

    def _rotate_key(self) -> None:
        now = datetime.now(UTC)
        overlap = self._store.today + timedelta(days=self._month) - now
        own_keyring.rotate(self._keys, pool_builder("stub"), overlap, None, now)
        stop([self._workers["stub"]])  # the next one has the new key
        self._overlap_ends = self._day + self._month
        self.events["rotated keys"] += 1

    def _night(self) -> None:
        if self._overlap_ends == self._day + 1:
            report = sign_pinned(self._store, "store", self._keys, self._store.today)
            assert report.problems == ()
            self._overlap_ends = None
            self.events["new signatures"] += report.signed
        swept = sweep(self._store, timedelta(days=self._month), self._store.today)
        self.events["swept modules"] += sum(key.path.endswith(".zip") for key in swept.removed)

    def _client(self, token: str) -> HttpClient:
        return HttpClient(self._scheduler.url, token)

    def _is_accepted(self, token: str) -> bool:
        try:
            return bool(self._client(token).tenant)
        except UsageError:
            return False

    def _write_access(self, expired: Tenant | None = None) -> None:
        entries = (
            f'[[tokens]]\ntenant = "{each.name}"\nname = "ci"\n'
            'scopes = ["jobs:read", "jobs:write"]\n'
            f'sha256 = "{sha256(each.token.encode())}"\n'
            f"expires = {2001 if each is expired else 2999}-01-01\n"
            for each in self._tenants
        )
        files.replace(self._access, "".join(entries).encode(), self._access.parent)

    def _issue_token(self, tenant: Tenant) -> None:
        tenant.token = f"{self._random.getrandbits(128):032x}"
        tenant.token_ends = self._day + 3 * self._month
        self._write_access()
        until(lambda: self._is_accepted(tenant.token))

    def _renew_token(self, tenant: Tenant) -> None:
        self._write_access(expired=tenant)
        until(lambda: not self._is_accepted(tenant.token))
        self._issue_token(tenant)
        self.events["expired tokens"] += 1

    def _add_tenant(self) -> None:
        self.events["new tenants"] += 1
        self._tenants.append(Tenant(f"team-{self.events['new tenants']}", "", 0))
        self._issue_token(self._tenants[-1])

    def _erase_tenant(self, tenant: Tenant) -> None:
        self._tenants.remove(tenant)
        self._write_access()
        self._former_tokens.append(tenant.token)
        store, now = self._farm.store, datetime.now(UTC)
        erasure.erase(store, erasure.plan_erasure(store, tenant.name, now), now)
        assert not [info for info in store.list() if f"/{tenant.name}/" in info.key.path]
        self.events["erased tenants"] += 1

    def _autoscale(self) -> None:
        """Start a pool's worker if, and only if, ``/backlog`` asks for one."""
        status, text = self._scheduler.get("/backlog")
        for pool, tasks in loads(text)["pools"].items() if status == 200 else ():
            if tasks and pool in self._workers and not self._workers[pool].running:
                self._workers[pool].start()
                self.events["pools from zero"] += 1

    def _compile(self, tenant: Tenant) -> None:
        client, content = self._client(tenant.token), model(self._random.randint(1, _MODELS))
        self.events["jobs"] += 1
        job = client.submit(content, FAST, compiler="stub", job_id=f"job-{self.events['jobs']}")

        def has_ended() -> bool:
            if not all(worker.running for worker in self._workers.values()):
                self._autoscale()
            return job.status().final

        assert eventually(has_ended, 300, 0.2), f"day {self._day}: {job.status()}"
        status = job.status()
        assert status.status == "done", f"day {self._day}: {status.reasons}"
        self._verify(Path(job.fetch(self._new_folder()).module), module_digest(status))
        luck = self._random.random()
        if luck < _PINNED_SHARE:
            tenant.pinned[job.id] = client.pins.add(job.id).digest
            self.events["pins"] += 1
            return
        tenant.expiring[job.id] = self._day
        if luck < _PINNED_SHARE + _ROLLED_OUT_SHARE:
            fleet, rollout = roll_out(self._farm.store, tenant.name, sha256(content), self._day + 3)
            if self._random.random() < 0.5:
                fleet.delete(rollout)
            tenant.rolled_out.add(module_digest(status))
            self.events["rollouts"] += 1

    def _new_folder(self) -> Path:
        self.events["downloads"] += 1
        return self._access.parent / "downloads" / str(self.events["downloads"])

    def _verify(self, path: Path, digest: str) -> None:
        keyring = own_keyring.read_keyring(self._keys)
        assert keyring is not None
        envelopes = path.with_name(envelope_name(path.name)).read_bytes()
        verified = verify_module(
            path.read_bytes(), envelopes, keyring.trusted_keys(self._store.today)
        )
        assert verified.archive.digest == digest

    def _audit(self) -> None:
        found = search(self._store, "store", "stub", "", "")
        listed, folder = {module.digest: module for module in found.modules}, self._new_folder()
        for tenant in self._tenants:
            client = self._client(tenant.token)
            for job, digest in tenant.pinned.items():
                self._verify(Path(client.fetch(job, self._new_folder()).module), digest)
            for digest in {*tenant.pinned.values(), *tenant.rolled_out}:
                assert tenant.name in listed[digest].tenants
                write_modules(self._store, [listed[digest]], folder)
                self._verify(folder / f"{digest[:16]}.zip", digest)
                kept_model = (folder / f"{digest[:16]}.model").read_bytes()
                assert sha256(kept_model) == listed[digest].model_digest
            for job, day in tenant.expiring.items():
                is_kept = self._store.head(keys.job_result(tenant.name, job)) is not None
                assert is_kept == (self._day - day <= self._month), f"{job} of day {day}"
