"""What a farm serves over HTTP: the API and the status page."""
