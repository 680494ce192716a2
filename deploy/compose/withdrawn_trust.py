"""Keeps an older ``state`` from bringing back keys and credentials that the farm has withdrawn.

Besides fingerprints, a volume's mark has these words, none of which is secret:

| word | meaning |
| --- | --- |
| ``keyring:BASE64`` | the signed keyring |
| ``removed:NAME`` | the tenant was removed |
| ``readded:NAME=TIME`` | it was added again then |
| ``tenant:NAME:DIGEST`` | the SHA-256 of its API token, which changes with all credentials |
"""

from __future__ import annotations

import base64
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from deploy.compose.state import ComposeState, TenantChanges, keys_folder, read_api_tokens
from tinymlaas.contract.digest import sha256
from tinymlaas.module.signing import own_keyring


@dataclass(frozen=True)
class Withdrawals:
    """The `changes` of tenants that a state needs, and `notes` for the operator on all changes."""

    changes: TenantChanges
    notes: tuple[str, ...]


def list_mark_words(state: ComposeState) -> Iterator[str]:
    """Yield the words that tell a later run which trust `state` gives."""
    keyring = (keys_folder(state.folder) / own_keyring.KEYRING_NAME).read_bytes()
    yield f"keyring:{base64.b64encode(keyring).decode()}"
    for tenant in state.removed_tenants:
        yield f"removed:{tenant}"
    for entry in state.readded_tenants:
        yield f"readded:{entry}"
    for tenant, token in state.api_tokens.items():
        yield f"tenant:{tenant}:{sha256(token.encode())}"


def withdraw_again(folder: Path, words: Collection[str], changes: TenantChanges) -> Withdrawals:
    """Give the state in `folder` what it lacks of the marks' keyring, and extend the `changes`.

    `words` are those of all marks. A tenant that the operator adds again gets new credentials.

    Raises:
        StoreError: the state's keys cannot be read or written.
    """
    notes = list[str]()
    for text in _list_values(words, "keyring"):
        notes += own_keyring.merge_seen_keyring(keys_folder(folder), base64.b64decode(text))
    tokens = read_api_tokens(folder)
    removed = {*_list_values(words, "removed")}
    marked_tokens = (text.split(":") for text in _list_values(words, "tenant"))
    outdated = {
        tenant
        for tenant, digest in marked_tokens
        if tenant in tokens and sha256(tokens[tenant].encode()) != digest
    }
    outdated |= removed & {*tokens}
    readded = _list_values(words, "readded")
    readded += (f"{name}={datetime.now(UTC).isoformat()}" for name in removed & {*changes.added})
    removed -= {*changes.added}
    outdated -= {*removed, *changes.removed}
    notes += (f"tenant {name} stays removed" for name in sorted(removed & {*tokens}))
    notes += (f"tenant {name} has new credentials: hand out its file" for name in sorted(outdated))
    all_changes = TenantChanges(
        added=changes.added,
        removed=changes.removed,
        renewed=tuple(sorted({*changes.renewed, *outdated})),
        removed_earlier=tuple(sorted(removed)),
        readded=tuple(readded),
    )
    warnings = tuple(f"warning: the state was older than the volumes: {note}" for note in notes)
    return Withdrawals(all_changes, warnings)


def _list_values(words: Collection[str], kind: str) -> list[str]:
    return sorted(word.removeprefix(f"{kind}:") for word in words if word.startswith(f"{kind}:"))
