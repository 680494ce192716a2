"""The HTTP API of a farm: each tenant has a token, and each request calls the Python client."""
