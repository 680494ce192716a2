"""`Client` and `HttpClient` can take each other's place."""

import inspect

import pytest

from tinymlaas import Client, HttpClient, JobClient

MEMBERS = {name for name in vars(JobClient) if not name.startswith("_")}


@pytest.mark.parametrize("kind", [Client, HttpClient])
def test_a_client_implements_each_member_and_takes_its_arguments(kind):
    # A protocol's empty method would be inherited, and return None.
    assert MEMBERS - vars(kind).keys() == {"load"}
    for name in MEMBERS:
        if inspect.isfunction(shared := getattr(JobClient, name)):
            wanted = inspect.signature(shared).parameters.keys() - {"keywords"}
            assert wanted <= inspect.signature(getattr(kind, name)).parameters.keys(), name


def test_the_protocol_has_all_that_both_clients_offer():
    both = {name for name in vars(Client).keys() & vars(HttpClient).keys() if name[0] != "_"}
    assert both - MEMBERS == {"fleet", "pins"}
