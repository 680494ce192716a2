"""The page that the error for an unknown key names has every key of a features file."""

from __future__ import annotations

import re

from tests.support.project.project import ROOT
from tinymlaas import Features, ImageFeatures, ScaleFeatures


def test_every_key_of_a_features_file_is_in_the_reference() -> None:
    page = (ROOT / "docs/reference/front-ends.md").read_text(encoding="utf-8")
    documented = set(re.findall(r"`(\w+)(?:`| = )", page))
    keys = {key for kind in (Features, ImageFeatures, ScaleFeatures) for key in kind.model_fields}
    assert keys - documented == set()
