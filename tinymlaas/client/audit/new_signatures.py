"""Signs pinned and rolled-out modules with the keys that have replaced their signers.

After a rotation, the old key stays valid beside the new one for a time, which is called the
overlap. Then its signatures end. A module of an earlier compiler cannot be built again to get a new
one, so its provenance statement is verified, and signed again as it is.

A pinned module is one that the store must keep. A builder is an identity that a key may sign as.
The store may have several copies of a module, and each has one envelope, or signature file, per
key.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.results.store_report import SigningReport
from tinymlaas.module.signing import dsse, key_folder
from tinymlaas.module.signing.keyring import KeyEntry, Keyring, KeyStatus
from tinymlaas.module.signing.own_keyring import read_keyring
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE, builder_name
from tinymlaas.module.signing.verify import TrustedKey, VerifiedModule, verify_module
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.pins import find_pinned
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore


def sign_pinned(
    store: ObjectStore, name: str, folder: Path, now: datetime, *, after_overlap: bool = False
) -> SigningReport:
    """Sign the pinned and rolled-out modules of the store `name` with the keys in `folder`.

    A former key's signature counts only during its overlap, unless `after_overlap` is true. That of
    a revoked key never counts.

    Raises:
        UsageError: `folder` has no keyring.
        StoreError: the store or a key cannot be read, or the store cannot be written.
    """
    keyring = read_keyring(folder)
    if keyring is None:
        raise UsageError(
            f"{folder} has no keyring: set TINYMLAAS_KEYS to the folder in which keys are rotated"
        )
    stored_keys = {info.key for info in store.list()}
    pinned_copies = list(filter(None, map(keys.module_of, sorted(find_pinned(store, stored_keys)))))
    pinned = {copy.digest for copy in pinned_copies}
    # The envelopes of each copy, by their signers. A pinned copy that has none is a problem too.
    envelopes: dict[keys.ModuleCopy, dict[str, Key]] = {copy: {} for copy in pinned_copies}
    for key in sorted(stored_keys):
        copy = keys.module_of(key)
        if copy is not None and copy.digest in pinned and (signer := keys.signer_of(key)):
            envelopes.setdefault(copy, {})[signer] = key
    signing = _SignatureRenewer(store, keyring, folder, now, after_overlap)
    signed = set()
    problems = dict[str, str]()
    for copy, present in envelopes.items():
        try:
            if signing.renew(copy, present):
                signed.add(copy.digest)
        except (VerificationError, ObjectNotFound, ObjectDamaged) as error:
            problems.setdefault(copy.digest, f"module {copy.digest[:16]}: {error}")
    return SigningReport(
        store=name, modules=len(pinned), signed=len(signed), problems=tuple(problems.values())
    )


class _SignatureRenewer:
    """Renews the signatures of one copy of a module at a time."""

    def __init__(
        self, store: ObjectStore, keyring: Keyring, folder: Path, now: datetime, after_overlap: bool
    ) -> None:
        self._store = store
        self._keyring = keyring
        self._folder = folder
        self._now = now
        self._after_overlap = after_overlap
        # For each builder, the fingerprint of its current key, if the private key is in `folder`.
        self._successors = {
            builder: public.fingerprint
            for builder, public in key_folder.public_keys(folder).items()
            if key_folder.private_path(folder, builder).exists()
            and (entry := keyring.find_entry(public.fingerprint)) is not None
            and builder in entry.builders
            and self._is_current(entry)
        }

    def renew(self, copy: keys.ModuleCopy, present: Mapping[str, Key]) -> bool:
        """Add the signatures that `copy` lacks and delete ended ones; return whether any is new.

        `present` has the store's key of each of its envelopes, by the signer's fingerprint.

        Raises:
            VerificationError: the module does not verify, or no current key can sign it.
        """
        entries = [
            key_entry for key_entry in self._keyring.keys if key_entry.fingerprint in present
        ]
        current = {key_entry.fingerprint for key_entry in entries if self._is_current(key_entry)}
        for entry in filter(self._is_current, entries):
            self._verify(copy, entry, present[entry.fingerprint])
        added = set[str]()
        for entry in filter(self._may_be_replaced, entries):
            successors = {self._successors.get(builder) for builder in entry.builders}
            # Sign only if some builder of this key has a successor that has not signed yet.
            if successors - {None, *current, *added}:
                added.update(self._sign(copy, entry, present[entry.fingerprint]))
        if not current | added:
            raise VerificationError(self._explain_unsigned(entries))
        # Verifiers accept a limited number of signatures, so ended ones are deleted. The earliest
        # stays, as evidence.
        started_keys = (key_entry for key_entry in entries if key_entry.not_before <= self._now)
        ended = [
            key_entry for key_entry in started_keys if key_entry.refusal(self._now) is not None
        ]
        for entry in ended[1:]:
            self._store.delete(present[entry.fingerprint])
        return bool(added - current)

    def _is_current(self, entry: KeyEntry) -> bool:
        # `refusal` is the reason why a key's signatures are not accepted at a time, or None.
        return entry.status is KeyStatus.ACTIVE and entry.refusal(self._now) is None

    def _may_be_replaced(self, entry: KeyEntry) -> bool:
        accepted = self._after_overlap or entry.refusal(self._now) is None
        return entry.status is KeyStatus.RETIRING and accepted

    def _verify(self, copy: keys.ModuleCopy, signer: KeyEntry, envelope: Key) -> VerifiedModule:
        archive = self._store.get(copy.key_for(keys.module_archive(copy.digest)))
        trusted = [TrustedKey(signer.key, frozenset(signer.builders))]
        try:
            return verify_module(archive, self._store.get(envelope), trusted)
        except VerificationError as error:
            raise VerificationError(
                f"{envelope.path} does not verify ({error}): delete it, and sign again"
            ) from error

    def _sign(self, copy: keys.ModuleCopy, former: KeyEntry, envelope: Key) -> list[str]:
        """Sign what `former` has signed; return the new key's fingerprint, if it has one here."""
        verified = self._verify(copy, former, envelope)
        builder = verified.statement.predicate.run_details.builder.id
        if builder not in self._successors:
            return []
        signer = key_folder.signing_key(self._folder, builder).signer
        sealed = dsse.sign(PAYLOAD_TYPE, dsse.parse(verified.envelopes[0]).payload, signer)
        fingerprint = signer.public_key.fingerprint
        self._store.put_if_absent(
            copy.key_for(keys.module_envelope(copy.digest, fingerprint)), sealed
        )
        return [fingerprint]

    def _explain_unsigned(self, entries: list[KeyEntry]) -> str:
        if not entries:
            return f"no key of the keyring in {self._folder} has signed the module"
        rotated = [key_entry for key_entry in entries if key_entry.status is KeyStatus.RETIRING]
        last = (rotated or entries)[-1]
        if self._may_be_replaced(last):
            names = ", ".join(builder_name(builder) or builder for builder in last.builders)
            return f"{self._folder} has no valid private key of {names} to sign it with"
        if rotated:
            return (
                f"the overlap of its key {last.fingerprint[:16]}… has ended; if you still trust "
                "that key, add --after-overlap"
            )
        return f"its key {last.fingerprint[:16]}… {last.refusal(self._now)}; compile it again"
