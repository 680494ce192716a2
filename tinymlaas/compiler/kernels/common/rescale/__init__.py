"""Turns accumulators into a layer's quantised outputs, exactly as TFLite Micro does."""
