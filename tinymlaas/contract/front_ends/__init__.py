"""Features, streams and sensors: what comes before a model's network."""
