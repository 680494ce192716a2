"""Writes the bill of materials of a module's build, as CycloneDX 1.6 (ECMA-424) JSON.

It is a member of the archive, so its bytes are under the module's signature, and the provenance
names it with its digest. There is no time and no serial number in it: the same build from the same
parts gives the same bytes on any machine.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from tinymlaas.contract.module.manifest import CompilerUsed, ModuleManifest

SBOM_PATH = "sbom.cdx.json"
SBOM_TYPE = "application/vnd.cyclonedx+json"
GENERATED = "generated"  # the compiler's own kernels: not a separate component
_NAMED = re.compile(r"(\S+)(?: \(.*?\))? (\S.*)")  # gcc (Debian 12.2.0-14) 12.2.0
_SEPARATORS = re.compile(r"[-_.]+")

_Part = dict[str, Any]


def bill_of_materials(
    manifest: ModuleManifest, service: str, distributions: Mapping[str, str], origin: str = ""
) -> bytes:
    """Return a module's CycloneDX bill of materials as UTF-8 JSON with sorted keys.

    `service` is the digest of our own sources, `distributions` maps the Python distributions that
    took part to their versions, `origin` says where the model came from if that is known.
    """
    parts = [
        _model_part(manifest, origin),
        _compiler_component(manifest.compiler),
        _service_part(service),
    ]
    parts += _toolchain_components(manifest.compiler)
    parts += [_package_component(name, version) for name, version in distributions.items()]
    parts.sort(key=lambda part: str(part["bom-ref"]))
    module = _module_component(manifest)
    refs = [part["bom-ref"] for part in parts]
    bill = {
        "$schema": "http://cyclonedx.org/schema/bom-1.6.schema.json",
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"lifecycles": [{"phase": "build"}], "component": module},
        "components": parts,
        "dependencies": [
            {"ref": module["bom-ref"], "dependsOn": refs},
            *({"ref": ref} for ref in refs),
        ],
    }
    text = json.dumps(bill, sort_keys=True, indent=1, ensure_ascii=False, allow_nan=False)
    return text.encode() + b"\n"


def _module_component(manifest: ModuleManifest) -> _Part:
    """Return the module's own CycloneDX component, versioned by the digest of its build inputs."""
    options = {f"option:{name}": value for name, value in manifest.compiler.options.items()}
    facts = {
        "action": manifest.action_digest,
        "core": manifest.target.custom_core or manifest.target.core.value,
        "cflags": " ".join(manifest.compiler.cflags),
        "kernels": manifest.compiler.kernels,
        **options,
    }
    return {
        "type": "library",
        "bom-ref": "module",
        "name": manifest.name,
        "version": manifest.action_digest[:16],
        "properties": _cyclonedx_properties(facts),
    }


def _model_part(manifest: ModuleManifest, origin: str) -> _Part:
    return {
        **({"description": origin} if origin else {}),
        "type": "machine-learning-model",
        "bom-ref": "model",
        "name": "model",
        "hashes": [{"alg": "SHA-256", "content": manifest.model_digest}],
    }


def _compiler_component(compiler: CompilerUsed) -> _Part:
    return {
        "type": "application",
        "bom-ref": f"compiler:{compiler.name}",
        "name": compiler.name,
        "version": compiler.version,
        "purl": _purl("generic", compiler.name, compiler.version),
        "properties": _cyclonedx_properties({"build": compiler.build}),
    }


def _service_part(digest: str) -> _Part:
    return {
        "type": "application",
        "bom-ref": "service",
        "name": "tinymlaas-sources",
        "version": digest[:16],
        "hashes": [{"alg": "SHA-256", "content": digest}],
    }


def _toolchain_components(compiler: CompilerUsed) -> list[_Part]:
    """Return the CycloneDX components for the toolchain and kernel library named in a manifest."""
    components = []
    for role, kind, text in (
        ("toolchain", "application", compiler.toolchain),
        ("kernels", "library", compiler.kernels),
    ):
        # Kernels without a version are the compiler's own, and no component.
        if not text or (role == "kernels" and " " not in text):
            continue
        facts = _cyclonedx_properties({"text": text})
        part: _Part = {"type": kind, "bom-ref": role, "name": text, "properties": facts}
        if match := _NAMED.fullmatch(text):
            name, version = match.groups()
            part |= {"name": name, "version": version, "purl": _purl("generic", name, version)}
        components.append(part)
    return components


def _package_component(name: str, version: str) -> _Part:
    normal = _SEPARATORS.sub("-", name).lower()  # as PEP 503 and the purl type "pypi" ask
    return {
        "type": "library",
        "bom-ref": f"pypi:{normal}",
        "name": normal,
        "version": version,
        "purl": _purl("pypi", normal, version),
    }


def _purl(kind: str, name: str, version: str) -> str:
    return f"pkg:{kind}/{quote(name, safe='')}@{quote(version, safe='')}"


def _cyclonedx_properties(facts: Mapping[str, str]) -> list[dict[str, str]]:
    return [{"name": f"tinymlaas:{name}", "value": facts[name]} for name in sorted(facts)]
