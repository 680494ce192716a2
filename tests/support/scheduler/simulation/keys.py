"""The farm's signing keys, the same in every run, and what is signed with them."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache

from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.scheduler.simulation.schedule import POOLS
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.manifest import CompilerUsed
from tinymlaas.module.signing import dsse, provenance
from tinymlaas.module.signing.keyring import KeyEntry, Keyring, sign_keyring
from tinymlaas.module.signing.keys import LocalSigner

_MADE = datetime(2020, 1, 1, tzinfo=UTC)


@cache
def make_signer(name: str) -> LocalSigner:
    secret = int(sha256(name.encode())[:32], 16)
    return LocalSigner.from_private_key(ec.derive_private_key(secret, ec.SECP256R1()))


@cache
def make_keyring() -> bytes:
    entries = tuple(
        KeyEntry(
            fingerprint=make_signer(pool).public_key.fingerprint,
            public_key=make_signer(pool).public_key.pem.decode(),
            builders=(provenance.pool_builder(pool),),
            not_before=_MADE,
        )
        for pool in POOLS
    )
    root = make_signer("root")
    return sign_keyring(
        Keyring(version=1, made=_MADE, root=root.public_key.pem.decode(), keys=entries), root
    )


def sign_module(job: CandidateJob, action: str, archive: str) -> bytes:
    """Return the envelope of the module with the digest `archive`."""
    parameters = provenance.ExternalParameters(
        model=job.static_digest, name=job.task.name, target=job.task.target, compiler=job.compiler
    )
    compiler = CompilerUsed(
        name=job.compiler, version="1", build="b", kernels="", options={}, toolchain="", cflags=()
    )
    definition = provenance.BuildDefinition(
        external_parameters=parameters,
        internal_parameters=provenance.InternalParameters(action_digest=action, compiler=compiler),
        resolved_dependencies=(),
    )
    details = provenance.RunDetails(builder=provenance.Builder())
    statement = provenance.Statement(
        subject=(provenance.Subject(name="module.zip", digest={"sha256": archive}),),
        predicate=provenance.Provenance(build_definition=definition, run_details=details),
    )
    payload = statement.model_dump_json(by_alias=True, exclude_none=True).encode()
    return dsse.sign(provenance.PAYLOAD_TYPE, payload, make_signer(job.compiler))
