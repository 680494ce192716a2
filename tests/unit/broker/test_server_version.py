import pytest

from tinymlaas.broker.server_version import is_safe_for_tenants


@pytest.mark.parametrize(
    ("old", "fixed"),
    [
        ((3, 13, 14), (3, 13, 15)),
        ((4, 0, 20), (4, 0, 21)),
        ((4, 1, 10), (4, 1, 11)),
        ((4, 2, 5), (4, 2, 6)),
        ((3, 12, 99), (4, 3, 0)),
        ((3, 9, 29), (5, 0, 0)),
    ],
)
def test_a_release_is_safe_for_tenants_from_the_fix_of_its_series(old, fixed):
    """The patched versions are those of RabbitMQ's advisory GHSA-gpvw-75h5-3wvx."""
    assert not is_safe_for_tenants(old)
    assert is_safe_for_tenants(fixed)
