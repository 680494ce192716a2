from tests.support.fixtures import s3_store  # noqa: F401
from tests.support.minio import minio, minio_store  # noqa: F401
