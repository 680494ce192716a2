"""ADD, and the other operators on two tensors."""
