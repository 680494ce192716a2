"""What the int8 kernels cannot compute of a uint8 model."""
