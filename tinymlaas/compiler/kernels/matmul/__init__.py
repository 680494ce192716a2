"""BATCH_MATMUL, as in attention: neither of its operands need be constant."""
