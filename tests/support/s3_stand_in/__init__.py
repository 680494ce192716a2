"""An S3 server in memory, which answers in the dialect of one of the real ones.

`server` has its behaviour. It is reached through `endpoint`, by HTTP and so through botocore, or
through `client`, which takes a hundredth of the time.
"""
