"""Builds and signs a module's provenance: an in-toto Statement v1 with SLSA provenance v1.

Sources: in-toto Attestation Framework, spec v1.0 (Statement, ResourceDescriptor); SLSA v1.0,
"Provenance". Field names on the wire are theirs (lowerCamelCase). There is no time in a statement
unless it is given: the same module from the same inputs gives the same statement.
"""

from __future__ import annotations

import re
from typing import Annotated
from urllib.parse import quote

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field
from pydantic.alias_generators import to_camel

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import omittable
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.digest import canonical_json, sha256
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.module.manifest import CompilerUsed, ModuleManifest
from tinymlaas.contract.patterns import POOL
from tinymlaas.contract.requests.wire_options import BuildOptions
from tinymlaas.module.archive import MANIFEST_PATH, Archive, printable, read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.sbom import GENERATED, SBOM_PATH, SBOM_TYPE
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.dsse import DamagedCopy
from tinymlaas.module.signing.keys import Signer
from tinymlaas.targets.simulator_choice import UNICORN_NAME

PAYLOAD_TYPE = "application/vnd.in-toto+json"
STATEMENT_TYPE = "https://in-toto.io/Statement/v1"
PREDICATE_TYPE = "https://slsa.dev/provenance/v1"
BUILD_TYPE = "urn:tinymlaas:build:compile:v1"
LOCAL_BUILDER = "urn:tinymlaas:builder:local:v1"
_IMAGE = "image"
_BUILDER = re.compile(rf"urn:tinymlaas:builder:({POOL}):v1")

_Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]


class _InTotoModel(BaseModel):
    """Base of the in-toto models. They ignore unknown fields, as in-toto requires."""

    model_config = ConfigDict(
        frozen=True,
        extra="ignore",
        alias_generator=to_camel,
        validate_by_name=True,
        validate_by_alias=True,
        protected_namespaces=(),
    )


class DigestSet(_InTotoModel):
    """Digests of one thing; we use SHA-256 only."""

    sha256: _Sha256


class Subject(_InTotoModel):
    """A file the statement is about. The digest identifies it; the name is for people."""

    name: str
    digest: DigestSet


class ResourceDescriptor(_InTotoModel):
    """Something the build used."""

    name: str
    uri: str | None = None
    digest: DigestSet | None = None
    media_type: str | None = None
    annotations: dict[str, str] | None = None


class ExternalParameters(BuildOptions):
    """The parameters that the user chose. Unknown ones are refused, as SLSA requires.

    `model` is the model's SHA-256, `compiler` what was asked for (``auto`` or a name); `shapes`,
    `options`, `signature`, `classes`, `stream` and `features` are what the user fixed.
    `normal_samples` is the SHA-256 of the file that an anomaly score's threshold was taken from.
    """

    # The SHA-256 of the model's file.
    model: _Sha256
    name: str
    # What the module was compiled for.
    target: CapabilityClass
    # The compiler that was asked for: "auto" or a name.
    compiler: str
    # The shapes that the user has fixed, by the name of the input.
    shapes: dict[str, tuple[int, ...]] = {}
    options: dict[str, str] = {}
    # Which of the model's signatures was chosen.
    signature: str | None = omittable(None)
    # How the model is streamed, if at all.
    stream: StreamRequest | None = omittable(None)
    # The user's class names.
    classes: tuple[str, ...] = omittable(())
    # The features that the module computes before the model, if any.
    features: GivenFeatures | None = omittable(None)
    # The SHA-256 of the file that an anomaly score's threshold was taken from.
    normal_samples: _Sha256 | None = omittable(None)


class InternalParameters(_InTotoModel):
    """The parameters that the service chose.

    `sandbox` is what the compiler ran in: ``bubblewrap``, or ``none`` if a user asked for that;
    None if it is not recorded.
    """

    action_digest: str
    compiler: CompilerUsed
    sandbox: str | None = None


class BuildDefinition(_InTotoModel):
    """SLSA's buildDefinition of build type `BUILD_TYPE`."""

    build_type: str = BUILD_TYPE
    # Validated on its own, so that it stays strict inside a statement that may grow.
    external_parameters: Annotated[
        ExternalParameters, BeforeValidator(ExternalParameters.model_validate)
    ]
    internal_parameters: InternalParameters
    resolved_dependencies: tuple[ResourceDescriptor, ...]


class Builder(_InTotoModel):
    """Who built: `id` is what a verifier trusts together with a key."""

    id: str = LOCAL_BUILDER
    version: dict[str, str] | None = None


class Metadata(_InTotoModel):
    """One particular run. RFC 3339 times; giving any makes the statement differ every time."""

    invocation_id: str | None = None
    started_on: str | None = None
    finished_on: str | None = None


class RunDetails(_InTotoModel):
    """SLSA's runDetails. The module's image for devices, if one was made, is a byproduct."""

    builder: Builder
    metadata: Metadata | None = None
    byproducts: tuple[ResourceDescriptor, ...] | None = None


class Provenance(_InTotoModel):
    """SLSA's predicate."""

    build_definition: BuildDefinition
    run_details: RunDetails


class Statement(_InTotoModel):
    """The whole statement: two subjects, the archive and the manifest within it.

    The manifest is named besides the archive so that a verifier can tell a changed manifest from
    any other change.
    """

    type: str = Field(default=STATEMENT_TYPE, alias="_type")
    subject: tuple[Subject, ...]
    predicate_type: str = PREDICATE_TYPE
    predicate: Provenance

    @property
    def archive_digest(self) -> str:
        """SHA-256 of the archive. Raises VerificationError unless exactly one is named."""
        return self._subject_digest(manifest=False)

    @property
    def manifest_digest(self) -> str:
        """SHA-256 of manifest.json. Raises VerificationError unless exactly one is named."""
        return self._subject_digest(manifest=True)

    @property
    def image_digest(self) -> str | None:
        """SHA-256 of the module's image without signature and version; None if none was made."""
        byproducts = self.predicate.run_details.byproducts or ()
        return next((b.digest.sha256 for b in byproducts if b.name == _IMAGE and b.digest), None)

    @property
    def image_layers(self) -> str:
        """Where the layers begin in the module's device image; empty if unknown.

        See `module.image_layers`.
        """
        return self._image_annotation("layers")

    @property
    def micropython_glue(self) -> str:
        """The encoded function through which MicroPython calls the image; empty if none."""
        return self._image_annotation("micropython")

    def _image_annotation(self, name: str) -> str:
        byproducts = self.predicate.run_details.byproducts or ()
        notes = next((b.annotations for b in byproducts if b.name == _IMAGE), None)
        return (notes or {}).get(name, "")

    def _subject_digest(self, *, manifest: bool) -> str:
        digests = [s.digest.sha256 for s in self.subject if (s.name == MANIFEST_PATH) is manifest]
        if len(digests) != 1:
            subject_kind = "manifest" if manifest else "archive"
            raise DamagedCopy(f"the signed statement names {len(digests)} {subject_kind}s, not one")
        return digests[0]


def pool_builder(name: str) -> str:
    """Return the builder id of the pool `name`."""
    return f"urn:tinymlaas:builder:{name}:v1"


def builder_name(builder: str) -> str | None:
    """Return the name in a tinymlaas builder id (``local`` or a pool); None for any other id."""
    match = _BUILDER.fullmatch(builder)
    return match.group(1) if match else None


def archive_name(manifest: ModuleManifest) -> str:
    """Return the archive's file name, which its statement also uses."""
    return f"{manifest.name}.zip"


def envelope_name(archive_file: str) -> str:
    """Return the name of the signature file that is stored beside a module's archive."""
    return f"{archive_file}.intoto.jsonl"


def build_statement(
    archive: Archive,
    parameters: ExternalParameters,
    builder: Builder,
    metadata: Metadata | None = None,
    *,
    sandbox: str | None = None,
    image: str | None = None,
    image_layers: str = "",
    micropython_glue: str = "",
) -> Statement:
    """Return the statement to sign for `archive`.

    See `InternalParameters` for `sandbox`, and `Statement.image_digest` for `image`.
    """
    manifest = archive.manifest
    subjects = (
        Subject(name=archive_name(manifest), digest=DigestSet(sha256=archive.digest)),
        Subject(name=MANIFEST_PATH, digest=DigestSet(sha256=archive.manifest_digest)),
    )
    definition = BuildDefinition(
        external_parameters=parameters,
        internal_parameters=InternalParameters(
            action_digest=manifest.action_digest, compiler=manifest.compiler, sandbox=sandbox
        ),
        resolved_dependencies=_dependencies(archive),
    )
    byproducts = None
    if image:
        image_parts = {"layers": image_layers, "micropython": micropython_glue}
        notes = {name: text for name, text in image_parts.items() if text} or None
        byproducts = (
            ResourceDescriptor(name=_IMAGE, digest=DigestSet(sha256=image), annotations=notes),
        )
    details = RunDetails(builder=builder, metadata=metadata, byproducts=byproducts)
    return Statement(
        subject=subjects, predicate=Provenance(build_definition=definition, run_details=details)
    )


def sign_module(
    archive: bytes,
    parameters: ExternalParameters,
    signer: Signer,
    builder: Builder,
    metadata: Metadata | None = None,
    *,
    sandbox: str | None = None,
    image: str | None = None,
    image_layers: str = "",
    micropython_glue: str = "",
) -> bytes:
    """Return the DSSE envelope of the archive's provenance, one line of JSON.

    Raises:
        VerificationError: `archive` is no module archive.
        Failure: the signer cannot sign.
    """
    statement = build_statement(
        read_archive(archive),
        parameters,
        builder,
        metadata,
        sandbox=sandbox,
        image=image,
        image_layers=image_layers,
        micropython_glue=micropython_glue,
    )
    return dsse.sign(PAYLOAD_TYPE, encode_statement(statement), signer)


def encode_statement(statement: Statement) -> bytes:
    """Return the statement's canonical JSON."""
    return canonical_json(statement.model_dump(by_alias=True, exclude_none=True))


def decode_statement(payload: bytes) -> Statement:
    """Return the statement in a *verified* payload.

    Raises:
        VerificationError: it is not a tinymlaas statement; the reason names the wrong part.
    """
    label = "the signed statement"
    value = strict_json.loads(payload, label)
    if not isinstance(value, dict):
        raise DamagedCopy(f"{label} is malformed: it is not a JSON object")
    _expect(value.get("_type"), STATEMENT_TYPE, "the signed statement's type")
    _expect(value.get("predicateType"), PREDICATE_TYPE, "the signed statement's predicate type")
    statement = strict_json.validate(value, Statement, label)
    _expect(statement.predicate.build_definition.build_type, BUILD_TYPE, "the build type")
    return statement


def _expect(actual: object, expected: str, label: str) -> None:
    if actual != expected:
        raise DamagedCopy(f"{label} is {printable(str(actual))}, not {expected}")


def _dependencies(archive: Archive) -> tuple[ResourceDescriptor, ...]:
    """Return a build's inputs: model, the user's files, compiler, toolchain, kernels and SBOM.

    Unicorn is listed too. Tools are identified by generic package URLs. The bill of materials,
    which lists everything else, is identified by its digest.
    """
    manifest = archive.manifest
    compiler = manifest.compiler
    tool = f"pkg:generic/{quote(compiler.name, safe='')}@{quote(compiler.version, safe='')}"
    dependencies = [
        ResourceDescriptor(name="model", digest=DigestSet(sha256=manifest.model_digest)),
        ResourceDescriptor(name="compiler", uri=tool, annotations={"build": compiler.build}),
    ]
    record = read_record(archive)
    for name, source in record.sources.items():
        dependencies.append(ResourceDescriptor(name=name, digest=DigestSet(sha256=source)))
    if (origin := record.origin) is not None and origin.address is not None:
        fetched = DigestSet(sha256=origin.converted_from or origin.model)
        dependencies.append(
            ResourceDescriptor(name="fetched-from", uri=origin.address, digest=fetched)
        )
    tool_versions = {"toolchain": compiler.toolchain, "kernels": compiler.kernels}
    simulator = manifest.verification.simulator if manifest.verification else ""
    if simulator.startswith(UNICORN_NAME):  # it is in the action digest, unlike the others
        tool_versions["simulator"] = simulator
    for name, text in tool_versions.items():
        if text and text != GENERATED:
            uri = f"pkg:generic/{quote(text, safe='')}"
            dependencies.append(
                ResourceDescriptor(name=name, uri=uri, annotations={"version": text})
            )
    bill = archive.members.get(SBOM_PATH)
    if bill is not None:
        digest = DigestSet(sha256=sha256(bill))
        dependencies.append(ResourceDescriptor(name=SBOM_PATH, digest=digest, media_type=SBOM_TYPE))
    return tuple(dependencies)
