"""Signs and verifies a pool's description, which chooses the options of signed modules.

It is signed as a result of its pool, under a key that no task has.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable

from tinymlaas.contract.digest import canonical_json, sha256
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.module.signing.keys import PublicKey, Signer
from tinymlaas.module.signing.result_statement import encode_result_statement
from tinymlaas.storage import keys


def sign_description(description: PoolDescription, signer: Signer) -> str:
    """Return the value for `PoolDescription.signature`. Raises as `Signer.sign` does."""
    signature = signer.sign(_encode(description))
    return f"{signer.public_key.key_id}:{base64.b64encode(signature).decode()}"


def is_signed_by_pool(
    pool_keys: Callable[[str], Iterable[PublicKey]], description: PoolDescription
) -> bool:
    """Return whether any of `pool_keys` verifies the signature; False if that is malformed."""
    try:
        signature = base64.b64decode((description.signature or "").partition(":")[2])
    except ValueError:
        return False
    return any(key.verifies(signature, _encode(description)) for key in pool_keys(description.pool))


def _encode(description: PoolDescription) -> bytes:
    content = description.model_dump(mode="json", include={"service", "description"})
    key = keys.action_outcome(description.pool, sha256(b"description"))
    return encode_result_statement(key, canonical_json(content))
