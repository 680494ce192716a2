"""A provenance names its compiler twice, and a pool's signer checks both names."""

from __future__ import annotations

import pytest

from tests.support.module import modules
from tinymlaas.module.archive import read_archive
from tinymlaas.module.signing import dsse, provenance
from tinymlaas.module.signing.permission import SigningPolicy, SigningRefused

POLICY = SigningPolicy(provenance.pool_builder("tvm"), "tvm")


def encode_provenance(requested: str, used: str) -> bytes:
    compiler = modules.manifest().compiler.model_copy(update={"name": used})
    statement = provenance.build_statement(
        read_archive(modules.archive(compiler=compiler)),
        modules.asked().model_copy(update={"compiler": requested}),
        provenance.Builder(id=POLICY.builder),
    )
    return dsse.pae(provenance.PAYLOAD_TYPE, provenance.encode_statement(statement))


@pytest.mark.parametrize(("requested", "used"), [("tvm", "native"), ("native", "tvm")])
def test_signer_refuses_if_either_name_is_another_compilers(requested: str, used: str) -> None:
    assert POLICY.check(encode_provenance("tvm", "tvm"))
    with pytest.raises(SigningRefused, match="the compiler is 'native'"):
        POLICY.check(encode_provenance(requested, used))
