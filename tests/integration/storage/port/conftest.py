from tests.support.fixtures import s3_store  # noqa: F401
