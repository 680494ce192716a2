from tests.support.fixtures import own_seaweedfs, s3_store  # noqa: F401
from tests.support.minio import bucket, minio, minio_store  # noqa: F401
