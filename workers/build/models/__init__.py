"""Makes the model that is built: by training, quantising or compressing."""
