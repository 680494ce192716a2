from tests.support.fixtures import own_rabbitmq  # noqa: F401
