"""The browser app for compiling models: static files that use only the HTTP API."""
