"""What a worker builds with."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tinymlaas.contract.progress import Progress
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.signing.keys import Signer
from tinymlaas.module.signing.provenance import (
    LOCAL_BUILDER,
)
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.storage.port import ObjectStore
from tinymlaas.workers.build.sample_answers import SampleAnswers
from tinymlaas.workers.compilers.registry import CompilerRegistry


@dataclass(frozen=True)
class BuildTools:
    """What a worker builds with: compilers, the store, the signer, a cache of toolchain objects.

    Attributes:
        progress: Receives the name of each stage that a build reaches.
        builder: The builder's name in the provenance, the signed record of a build.
        sign_first: Whether a module is signed before its outcome is stored. Whoever finds the
            outcome then also finds the signature.
        pool: The group of workers under whose name reference outputs and accuracies are stored.
            A laptop has only one.
        given: Files that are on the user's machine and not in the store, by digest.
        sample_answers: What the reference has recently computed for users' samples.
    """

    compilers: CompilerRegistry
    store: ObjectStore
    signer: Signer
    toolchain_cache: Path
    progress: Progress
    builder: str = LOCAL_BUILDER
    pool: str = LOCAL_POOL
    sign_first: bool = False
    given: Mapping[str, UserFile] = field(default_factory=dict)
    sample_answers: SampleAnswers = field(default_factory=SampleAnswers)
